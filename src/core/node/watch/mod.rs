//! Watches. See docs/internals/watch.md.
//!
//! | File | Responsibility |
//! |---|---|
//! | `pattern_map` | Finds the prefixes and keys that match a key |
//! | `key_queue` | Stores the keys of a log compactly |
//! | `entries` | The newest changed keys of a set of patterns |
//! | `session` | Delivers subscriptions and entries between two nodes, in order and once |
//! | `recording` | The watched keys that have changed in this node's store, and the sessions of their followers |
//! | `change_log` | Shares the recording among the shards, and saves it for the next run |
//! | `source` | A follower's copy of one node's change log |
//! | `scope` | The change logs that one watch follows, and the quorums among their nodes |
//! | `requests` | The requests that wait for a change |
//! | `copies` | All copies of a follower, and the rules by which a request reads them |
//! | `follower` | Handles requests, messages and timers |
//! | `cursor` | The resumable position of a watch, and its text form |
//! | `stream` | One watch: turns changed keys into events |

mod change_log;
mod copies;
mod cursor;
mod entries;
mod follower;
mod key_queue;
mod pattern_map;
mod recording;
mod requests;
mod scope;
mod session;
mod source;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use change_log::ChangeLog;
pub(crate) use copies::FollowerContext;
pub use cursor::WatchCursor;
pub(crate) use follower::Follower;
pub use stream::{Watch, WatchEvent, WatchStart, changed_keys};
