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

mod clients;
mod counts;
mod dot_checker;
mod lineage;
mod register;
mod set;
#[cfg(test)]
mod tests;
mod value;
mod value_checker;
mod view;

pub(crate) use clients::Registers;
pub(crate) use counts::RegisterReport;
pub(crate) use value_checker::Disks;
