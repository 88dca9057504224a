//! What comes from outside Dunlin, and what must hold whatever it is. Each kind of input is a module with one function,
//! called by the fuzzers of `tests/fuzz` and by the tests of this crate alike (docs/testing.md).

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a broken promise is told by a panic")]

mod conversation;
mod frames;
mod gossip;
mod http;
mod key_path;
mod layouts;
mod memory;
mod messages;
mod peer;
mod pieces;
mod policies;
mod records;
mod recovery;
mod settings;
mod token;

pub use frames::FRAMES;
pub use gossip::GOSSIP;
pub use http::HTTP;
pub use key_path::KEY_PATH;
pub use layouts::LAYOUTS;
pub use peer::PEER;
pub use policies::POLICIES;
pub use records::RECORDS;
pub use recovery::RECOVERY;
pub use settings::SETTINGS;
pub use token::TOKEN;

/// One kind of input.
#[derive(Debug)]
pub struct Target {
    /// As `cargo fuzz` and the folders of inputs call it.
    pub name: &'static str,
    /// Panics if these bytes make Dunlin break a promise.
    pub check: fn(&[u8]),
    /// Inputs to begin from, by name: sound ones, of every kind there is.
    pub seeds: fn() -> Vec<(String, Vec<u8>)>,
}

/// All of them.
pub const TARGETS: &[&Target] =
    &[&FRAMES, &GOSSIP, &HTTP, &KEY_PATH, &LAYOUTS, &PEER, &POLICIES, &RECORDS, &RECOVERY, &SETTINGS, &TOKEN];
