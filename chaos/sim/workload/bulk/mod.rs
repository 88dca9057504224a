//! Jobs that read many keys beside the writers: whole listings, queries and backups.
//!
//! They run the shipped code of [`dunlin_core::listing`], [`dunlin_core::backup`] and the barrier.

mod backup;
mod continuous;
mod io;
mod listing;
mod observation;
mod records;

pub(super) use backup::back_up;
pub(crate) use continuous::BackupWorkload;
pub(crate) use io::{Call, ClusterIo, NodeIo};
pub(super) use listing::{list_all, list_in_transaction};
pub(crate) use observation::{Guarantee, JobError, Observation};
