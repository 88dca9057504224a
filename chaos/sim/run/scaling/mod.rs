//! Measures how the traffic between nodes depends on the size of the cluster, and checks it against limits.

mod cluster;
mod report;
mod requests;
mod rows;

pub(super) use cluster::config;
pub use cluster::{Cost, ScalingOptions};
pub use report::ScalingReport;
pub use rows::scaling;
