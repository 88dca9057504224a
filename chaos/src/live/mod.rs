//! Fault injection against real `dunlin` processes.
//!
//! The harness uses only what clients and operators can use: the `dunlin` commands, the HTTP API, signals, logs and
//! files. No process outlives a run. The modules of `chaos live`, from the top down:
//!
//! - `command` starts a run and writes its report.
//! - `scenario` lists the steps of each scenario.
//! - `faults` kills nodes, cuts links, corrupts disks and changes the layout.
//! - `harness` owns the cluster and the clients of a run, and runs the final checks.
//! - `config` defines the flags and the catalog of scenarios.
//! - `report` summarizes the results and decides the verdict.
//! - `checkers` compares replicas and reads all records back.
//! - `workload` runs the clients and records their results.
//! - `cluster` starts and queries the node processes.

mod checkers;
mod cluster;
mod command;
mod config;
mod faults;
mod harness;
mod report;
mod scenario;
mod workload;

pub use cluster::clock::ClockedNode;
pub use command::Live;
pub use config::scenario::Scenario;
pub use report::summary::Report;
