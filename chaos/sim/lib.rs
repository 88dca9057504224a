//! Whole clusters in one thread, in virtual time, from one seed.
//!
//! ```text
//!  swarm --> run --> world: event queue ---> Process (the core, its log, a simulated disk)
//!                     |  ^      |   ^
//!            disturb -+  |      |   +--- network (loss, delay, doubles, replays, cuts)
//!                        |      v
//!                     workload (clients) ---> oracle <--- checkers (one promise each)
//! ```
//!
//! Owns: time, the network, disks, faults, clients, and the judgement. Must not know: how the core does
//! what it does; the oracle knows writes and what their authors had seen, nothing else. Invariant: the
//! same seed gives the same trace.

#![allow(clippy::indexing_slicing, reason = "the simulator indexes only its own tables; a panic is a simulator bug")]

pub mod crash;
pub mod detector;
pub mod placement;

mod change;
pub mod checkers;
mod claims;
mod cluster;
mod copies;
mod deaths;
mod detection;
pub mod disk;
mod disturb;
mod dunlin;
mod happening;
mod layouts;
mod machine;
#[cfg(feature = "mutants")]
pub mod mutants;
mod network;
pub mod oracle;
mod outcomes;
mod pages;
mod parcel;
mod policies;
mod reduction;
mod renewal;
mod report;
mod requests;
mod rewind;
mod run;
mod scenario;
mod scrub;
mod seals;
mod shrink;
mod sometimes;
mod station;
mod stored_states;
mod survivors;
mod swarm;
mod tally;
mod trace;
mod upkeep;
mod value;
mod wear;
mod workload;
mod world;
mod write_set;

#[cfg(test)]
mod toy;

pub use cluster::identity_of;
pub use disk::SimDisk;
pub use dunlin::DunlinMachine;
pub use machine::{
    AppendResult, Arming, BootOptions, DiskFaults, EmptyDisk, JobStep, Machine, Process, RotationResult,
};
pub use reduction::{Part, Reduction};
pub use report::Report;
pub use run::{run, run_reduced};
pub use scenario::{Scenario, ScenarioError, example_steps};
pub use shrink::{Shrunk, shrink};
pub use sometimes::missing_coverage;
pub use swarm::{Fault, RunConfig};
pub use tally::Counters;
pub use trace::Verbosity;
pub use value::{value_of, write_of};
pub use wear::{ChurnReport, ClockSize, actor_churn};
pub use write_set::{WriteId, WriteSet};
