//! Watches. See docs/internals/watch.md.
//!
//! | File | Responsibility |
//! |---|---|
//! | `entries` | A bounded sequence of changed keys |
//! | `change_log` | Records the keys that change in this node's store, and serves them to followers |
//! | `source` | A follower's copy of one node's change log |
//! | `scope` | The change logs that one watch follows, and the quorums among their nodes |
//! | `follower` | Copies the change logs that the watches on this node need, and responds to their requests |
//! | `cursor` | The resumable position of a watch, and its text form |
//! | `stream` | One watch: turns changed keys into events |

mod change_log;
mod cursor;
mod entries;
mod follower;
mod scope;
mod source;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use change_log::ChangeLog;
pub use cursor::WatchCursor;
pub(crate) use follower::{Follower, FollowerContext};
pub use stream::{Watch, WatchEvent, WatchIo, WatchRequest, WatchStart, changed_keys};
