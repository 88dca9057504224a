//! Fault injectors and simulated operators. They act on the cluster only through the `world` module.

mod actor_gc;
mod clock;
mod corruption;
mod deaths;
mod disk;
mod disk_loss;
mod layouts;
mod network;
mod policies;
mod process;
mod rollback;
mod scheduler;
mod strong;
mod survivors;

pub(crate) use actor_gc::ActorGcOperator;
pub(crate) use disk_loss::restore_cluster;
pub(crate) use layouts::LayoutOperator;
pub(crate) use policies::PolicyOperator;
pub(crate) use process::{restart_all_in_memory, restart_in_memory};
pub(crate) use scheduler::FaultScheduler;
pub(crate) use strong::StrongOperator;
pub(crate) use survivors::choose_survivors;
