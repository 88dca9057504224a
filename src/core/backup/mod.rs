//! Copies the strong keys as of one instant, in the way that live migration copies the memory of a virtual machine
//! (Clark et al., "Live Migration of Virtual Machines", 2005).
//!
//! Each round copies the keys that changed during the previous one. The copy is consistent if none has changed, or after
//! a round during which the writers were paused (catch-up rule). This code is a client of the cluster. The nodes serve
//! its requests for changes with [`crate::node::changed_keys`].

mod io;
mod snapshot;
#[cfg(test)]
mod tests;

pub use io::{BackupCopy, BackupIo, ChangeReport, PauseEnd};
pub use snapshot::{SnapshotError, take_snapshot};
