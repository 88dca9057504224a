//! Jobs that read many keys beside the writers: whole listings, queries and backups.
//!
//! They run the shipped code of [`dunlin_core::listing`], [`dunlin_core::backup`] and the barrier.

mod backup;
mod io;
mod listing;
mod observation;

pub(super) use backup::back_up;
pub(crate) use backup::{Source, with_retries};
pub(crate) use io::{Call, ClusterIo, NodeIo, ProcessId, Proposal};
pub(crate) use listing::{list_all, list_in_transaction};
pub(crate) use observation::{Guarantee, JobError, Observation, Values};
