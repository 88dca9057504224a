//! Metrics for the wall clocks of the members.

use super::Labeled;
use dunlin_api::ClusterStatus;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;

/// The clock skew of each measured member, including this node.
#[derive(Debug, Default)]
pub(super) struct ClockMetrics {
    skews: Labeled<Gauge<f64, AtomicU64>, String>,
}

impl ClockMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "How far a member's wall clock is ahead of the cluster time; negative if it is behind";
        registry.register("clock_skew_seconds", help, self.skews.clone());
    }

    pub(super) fn observe(&self, status: &ClusterStatus) {
        self.skews.clear();
        for member in &status.members {
            if let Some(skew_ms) = member.clock_skew_ms {
                self.skews.get_or_create(&[("member", member.name.clone())]).set(skew_ms as f64 / 1_000.0);
            }
        }
    }
}
