//! The work that a node does as a replica: serving coordinators, expiring versions and discarding corrupt records.

mod corruption;
mod expiry;
mod hint_rounds;
mod read;
mod retention;
mod schedule;
mod tombstones;
mod write;

pub(crate) use corruption::discard_lost_records;
pub(crate) use expiry::{Cleanup, Expiry};
pub(crate) use read::{respond_to_read, serve_read};
pub(crate) use write::{ReplicaService, refuse};
