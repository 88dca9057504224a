//! Prometheus metrics and the cluster status that a node reports.

pub mod callers;
pub mod delays;
pub mod metrics;
pub mod progress;
pub(crate) mod request_sampler;
