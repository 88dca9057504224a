//! Metrics for messages and connections between nodes, and for the state that all nodes share.

use super::{Labeled, gauge, total};
use crate::transport::TransportCounters;
use dunlin_api::ClusterStatus;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Copies of the transport's counters, and of figures in the status.
#[derive(Debug, Default)]
pub(super) struct PeerMetrics {
    messages: Labeled<Counter>,
    connections: Labeled<Counter>,
    setting_differences: Gauge,
    layout_nodes: Gauge,
    unfinished_restores: Gauge,
    last_backups: Family<[(&'static str, String); 2], Gauge>,
}

impl PeerMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("peer_messages", "Messages between nodes, by outcome", self.messages.clone());
        let connections = "Connections between nodes, by outcome";
        registry.register("peer_connections", connections, self.connections.clone());
        registry.register("layout_nodes", "Nodes in the newest layout", self.layout_nodes.clone());
        let differences = "Settings that should be equal on all nodes, but are not";
        registry.register("setting_differences", differences, self.setting_differences.clone());
        let restores = "Cluster restores that are running or were interrupted";
        registry.register("unfinished_restores", restores, self.unfinished_restores.clone());
        let backups = "Time of the last cluster backup or restore point in Unix seconds";
        registry.register("last_backup_timestamp_seconds", backups, self.last_backups.clone());
    }

    pub(super) fn observe_status(&self, status: &ClusterStatus) {
        self.layout_nodes.set(gauge(status.layout_nodes as u64));
        self.setting_differences.set(gauge(status.setting_differences.len() as u64));
        self.unfinished_restores.set(gauge(status.unfinished_restores.len() as u64));
        self.last_backups.clear();
        for backup in &status.last_backups {
            // The text of a prefix is percent-encoded, so it needs no escaping in a label.
            let labels = [("kind", backup.kind.name().to_owned()), ("prefix", backup.prefix.to_string())];
            self.last_backups.get_or_create(&labels).set(gauge(backup.recorded_at.0.0 / 1_000));
        }
    }

    pub(super) fn observe(&self, counters: &TransportCounters) {
        let messages = [
            ("sent", counters.sent),
            ("received", counters.received),
            ("dropped_full", counters.dropped_full),
            ("dropped_unreachable", counters.dropped_unreachable + counters.dropped_unknown),
            ("dropped_too_long", counters.dropped_too_long),
        ];
        let connections = [
            ("connected", counters.connected),
            ("failed", counters.failed_dials),
            ("refused", counters.refused),
            ("malformed", counters.malformed),
            ("shard_connected", counters.shard_connected),
            ("shard_failed", counters.shard_failed),
            ("shard_closed", counters.shard_closed),
        ];
        for (family, counts) in [(&self.messages, &messages[..]), (&self.connections, &connections[..])] {
            for (outcome, count) in counts {
                total(&family.get_or_create(&[("outcome", *outcome)]), *count);
            }
        }
    }
}
