//! Prometheus metrics and the cluster status that a node reports.

pub mod metrics;
pub mod progress;
pub(crate) mod request_sampler;
