//! Deterministic simulation of Dunlin clusters, in one thread and in virtual time.
//!
//! A seed selects a cluster, a workload and a subset of faults (swarm testing). The simulator runs the real core and
//! store on a simulated disk and network, checks every response during the faults, and then checks that the cluster
//! converges. The same seed always produces the same trace. See docs/internals/testing.md.
//!
//! Each module uses only those listed after it:
//!
//! | Module | Contents |
//! |---|---|
//! | `scenario` | scripted runs from text files |
//! | `run` | the main loop, final checks, reports and shrinking |
//! | `faults` | fault injectors and simulated operators |
//! | `world` | process lifecycle, the network, and routing of effects |
//! | `workload`, `watch` | clients and watchers |
//! | `node` | per-node clocks, disk state and drivers |
//! | `engine` | the event queue, random streams, trace and counters |
//! | `machine` | the system under test |
//! | [`checkers`] | one check per guarantee |
//! | `config` | the parameters that a seed selects |
//! | [`oracle`] | the history of writes |
//! | [`disk`] | an in-memory disk with crash semantics |
//!
//! [`crash`] and [`state_files`] are separate harnesses for the store and the files beside it.

#![allow(clippy::indexing_slicing, reason = "the simulator indexes only its own tables; a panic is a simulator bug")]

pub mod checkers;
mod config;
pub mod crash;
pub mod disk;
mod engine;
mod faults;
mod machine;
mod node;
pub mod oracle;
mod run;
mod scenario;
pub mod state_files;
mod watch;
mod workload;
mod world;

pub use config::{Fault, Part, Reduction, RunConfig, identity_of};
pub use disk::SimDisk;
pub use engine::{Counters, Verbosity};
pub use machine::{
    AppendResult, Arming, BootOptions, Build, DiskFaults, DunlinMachine, EmptyDisk, JobStep, Machine, Process,
    RotationResult, StoredState,
};
pub use oracle::{WriteId, WriteSet, value_of, write_of};
pub use run::{
    ChurnReport, ClockSize, Cost, CounterSizes, NodeFault, Report, RestartReport, ScalingOptions, ScalingReport,
    Shrunk, Slowness, actor_churn, conversion, counter_sizes, failover, history, memory_restarts, missing_coverage,
    partition_key_costs, partitioned_updates, patches, policy_durability, quota_overshoot, racing_restarts,
    racing_slow_nodes, ranges, restore_points, run, run_reduced, scaling, schema_changes, shrink, slow_cluster,
    takeover, watched_restarts,
};
pub use scenario::{Scenario, ScenarioError, example_steps};
