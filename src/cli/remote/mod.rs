//! Options and request handling shared by the commands that contact a running node.

pub(super) mod admin;
pub(super) mod connection;
pub(super) mod idempotency;
pub mod login;
pub(super) mod quorum;
pub(crate) mod trust;
