//! Simulated nodes: their clocks, their disks, and the drivers of their processes.
//!
//! The types here hold the state of a node and schedule its own events. Effects that involve other nodes or clients
//! are routed by the `world` module.

mod clock;
mod driver;
mod log_queue;
mod metadata;
mod nodes;
mod scripted_detector;
mod sim_node;
mod storage;

pub(crate) use log_queue::FlushResult;
pub(crate) use metadata::POLICY_NAMES;
pub(crate) use nodes::Nodes;
pub(crate) use sim_node::{Death, SimNode};

pub(crate) use clock::NodeClock;
