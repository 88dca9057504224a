//! Fuzz targets for every kind of external input that Dunlin parses.
//!
//! Each module defines one [`Target`], which checks invariants that must hold for arbitrary bytes. Both the libFuzzer
//! binary and this crate's tests call these targets (see docs/internals/testing.md).

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "targets report violations by panicking")]

mod frames;
mod gossip;
mod http;
mod key_path;
mod layouts;
mod peer;
mod policies;
mod records;
mod recovery;
mod requests;
mod scoped_token;
mod settings;
mod support;
mod token;
mod values;

pub use frames::FRAMES;
pub use gossip::GOSSIP;
pub use http::HTTP;
pub use key_path::KEY_PATH;
pub use layouts::LAYOUTS;
pub use peer::PEER;
pub use policies::POLICIES;
pub use records::{RECORDS, segments};
pub use recovery::RECOVERY;
pub use requests::REQUESTS;
pub use scoped_token::SCOPED_TOKEN;
pub use settings::SETTINGS;
pub use support::history::{history_messages, version_6_messages};
pub use support::messages::{counter_messages, messages, page_messages};
pub use support::metadata::{metadata_messages, update_messages};
pub use support::patches::patch_messages;
pub use support::quotas::quota_messages;
pub use support::watches::watch_messages;
pub use token::TOKEN;
pub use values::VALUES;

/// A fuzz target for one kind of input.
#[derive(Debug)]
pub struct Target {
    /// The name that selects the target for libFuzzer, and of its directory in `regressions/`.
    pub name: &'static str,
    /// Feeds the bytes to Dunlin and panics if an invariant is violated.
    pub check: fn(&[u8]),
    /// Returns named valid inputs that cover every variant of the format.
    pub seeds: fn() -> Vec<(String, Vec<u8>)>,
}

/// All fuzz targets.
pub const TARGETS: &[&Target] = &[
    &FRAMES,
    &GOSSIP,
    &HTTP,
    &KEY_PATH,
    &LAYOUTS,
    &PEER,
    &POLICIES,
    &RECORDS,
    &RECOVERY,
    &REQUESTS,
    &SCOPED_TOKEN,
    &SETTINGS,
    &TOKEN,
    &VALUES,
];
