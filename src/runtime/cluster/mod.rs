//! Access to the cluster state from the rest of the node.
//!
//! The control thread of `dunlin-server` owns membership, layouts and policies. Other threads read the snapshots that
//! it publishes and send it requests through a handle.

pub mod admissions;
pub(crate) mod availability;
pub mod backups;
pub mod clock;
pub mod control_handle;
pub mod node_settings;
pub mod peer_requests;
pub mod reports;
pub mod restores;
pub mod settings;
pub mod snapshot;
