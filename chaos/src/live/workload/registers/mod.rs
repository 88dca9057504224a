//! The register and set workload, with its checkers.
//!
//! A register is a key that several clients concurrently overwrite, delete and read, with and without a context. A set
//! is a key to which they add elements by read-modify-write. Each request is recorded before it is sent.
//!
//! Two checkers examine each register's history. `value_checker` uses only values and the order of requests.
//! `dot_checker` also uses dots and contexts, and needs the cluster's secret to decode context tokens.

mod clients;
mod counts;
mod dot_checker;
mod lineage;
mod register;
mod set;
mod task;
#[cfg(test)]
mod tests;
mod value;
mod value_checker;
mod view;

pub(crate) use clients::Registers;
pub(crate) use counts::RegisterReport;
pub(crate) use register::Kind;
pub(crate) use value_checker::Disks;
