//! Metrics for the wall clocks of the members.

use dunlin_api::ClusterStatus;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct MemberLabel {
    member: String,
}

/// The clock skew of each measured member, including this node.
#[derive(Debug, Default)]
pub(super) struct ClockMetrics {
    skews: Family<MemberLabel, Gauge<f64, AtomicU64>>,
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
                self.skews.get_or_create(&MemberLabel { member: member.name.clone() }).set(skew_ms as f64 / 1_000.0);
            }
        }
    }
}
