//! Access to the cluster state from the rest of the node.
//!
//! The control thread (`runtime::control`) owns membership, layouts and policies. Other threads read the snapshots that
//! it publishes and send it requests through a handle.

pub mod clock;
pub(crate) mod control_handle;
pub mod layout_service;
pub(crate) mod reports;
pub(crate) mod snapshot;
mod staged_file;
mod transfer_estimate;
