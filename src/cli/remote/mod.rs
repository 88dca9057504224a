//! Options and request handling shared by the commands that contact a running node.

pub(super) mod admin;
pub mod login;

/// The default for `--url`: the first node of `dunlin dev`.
pub(super) const DEFAULT_URL: &str = "http://127.0.0.1:8101";
