//! Copies the strong keys as of one instant, in the way that live migration copies the memory of a virtual machine
//! (Clark et al., "Live Migration of Virtual Machines", 2005).
//!
//! Each round copies the keys that changed during the previous one. The copy is consistent if none has changed, or after
//! a round during which the writers were paused (catch-up rule). This code is a client of the cluster. The nodes serve
//! its requests for changes with [`crate::node::changed_keys`].
//!
//! A continuous backup repeats such rounds for all keys, and must exclude only the commits of several keys.

mod continuous;
mod feed;
mod io;
mod snapshot;
#[cfg(test)]
mod tests;

pub use continuous::{ContinuousBackup, ContinuousError, MAX_WRITE_TIME};
pub use io::{BackupCopy, BackupIo, ChangeReport, Consistency, ContinuousIo, Journal, PauseEnd};
pub use snapshot::{SnapshotError, take_snapshot};
