//! Complete runs: the main loop, the final checks, reports, and shrinking of failed runs.

mod actor_churn;
mod convergence;
mod counters;
mod coverage;
mod failover;
mod final_reads;
mod lasting_faults;
mod memory_restarts;
mod policies;
mod probes;
mod quotas;
mod ranges;
mod report;
mod restore_points;
mod scaling;
mod script;
mod shrink;
mod simulation;
mod takeover;
mod watched_restarts;

pub use actor_churn::{ChurnReport, ClockSize, actor_churn};
pub use counters::{CounterSizes, counter_sizes, partitioned_updates};
pub use coverage::missing_coverage;
pub use failover::{NodeFault, Slowness, failover, slow_cluster};
pub use memory_restarts::{RestartReport, memory_restarts};
pub use policies::policy_durability;
pub use quotas::quota_overshoot;
pub use ranges::{conversion, partition_key_costs, patches, ranges};
pub use report::Report;
pub use restore_points::restore_points;
pub use scaling::{Cost, ScalingOptions, ScalingReport, scaling};
pub use shrink::{Shrunk, shrink};
pub(crate) use simulation::{CHECK_INTERVAL, STARTUP_TIME, Simulation};
pub use simulation::{run, run_reduced};
pub use takeover::takeover;
pub use watched_restarts::{racing_restarts, racing_slow_nodes, watched_restarts};
