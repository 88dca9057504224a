//! Registers: a few keys that several clients overwrite, delete and write again, with and without context, while the load runs.
//! The same clients add to a few sets.
//!
//! Owns: the clients, what each was told, a judge that knows values alone and shares nothing with what it judges, and one
//! that goes by dots, where the cluster's secret lets it open tokens. Must not know: the scenario. Invariant: a request is in the history before it is sent.
//!
//! ```text
//! writers --PUT, DELETE, GET--> nodes        Register: writes and reads, in order --judge, exact--> Wrong
//!    begin, end of each ----------------------^
//! ```

mod adders;
mod exact;
mod judge;
mod lineage;
mod register;
mod set;
mod tally;
#[cfg(test)]
mod toy;
mod value;
mod view;
mod writers;

pub(super) use judge::Disks;
pub(super) use tally::RegisterReport;
pub(super) use writers::Registers;
