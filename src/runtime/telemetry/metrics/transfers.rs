//! Metrics for the progress of bootstrap and hinted handoff.

use super::{Labeled, gauge, replace, total};
use dunlin_api::{ClusterStatus, TransferStatus};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Bootstrap transfers by source node, and estimates of the work that is left.
#[derive(Debug, Default)]
pub(super) struct TransferMetrics {
    copies: Labeled<Counter, String>,
    objects: Labeled<Counter, String>,
    bytes: Labeled<Counter, String>,
    retries: Labeled<Counter, String>,
    idle_seconds: Gauge,
    percent: Gauge,
    keys_left: Gauge,
    seconds_left: Gauge,
    hint_seconds_left: Labeled<Gauge, String>,
}

impl TransferMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("transfer_copies", "Partitions fully copied from another node", self.copies.clone());
        registry.register("transfer_objects", "Objects received while bootstrapping", self.objects.clone());
        registry.register(
            "transfer_bytes",
            "Bytes of keys and values received while bootstrapping",
            self.bytes.clone(),
        );
        registry.register("transfer_retries", "Partition copies that were restarted", self.retries.clone());
        let idle = "Seconds since a pending bootstrap transfer last made progress";
        registry.register("transfer_idle_seconds", idle, self.idle_seconds.clone());
        registry.register("bootstrap_percent", "Progress of the bootstrap; 100 if there is none", self.percent.clone());
        registry.register("bootstrap_keys_left", "Estimated keys that are not copied yet", self.keys_left.clone());
        let left = "Estimated seconds until the bootstrap ends; -1 if it has made no recent progress";
        registry.register("bootstrap_seconds_left", left, self.seconds_left.clone());
        let left = "Estimated seconds until a shrinking backlog of hints is delivered";
        registry.register("hint_seconds_left", left, self.hint_seconds_left.clone());
    }

    pub(super) fn observe(&self, status: &ClusterStatus) {
        for TransferStatus { owner, copies, objects, bytes, retries, .. } in &status.transfers {
            let label = [("owner", owner.clone())];
            let all =
                [(&self.copies, copies), (&self.objects, objects), (&self.bytes, bytes), (&self.retries, retries)];
            for (family, count) in all {
                // The core's totals start at zero with the process, as a counter requires.
                total(&family.get_or_create(&label), *count);
            }
        }
        self.idle_seconds.set(gauge(status.transfer_idle_seconds));
        let bootstrap = status.bootstrap.as_ref();
        self.percent.set(bootstrap.map_or(100, |of| gauge(of.percent)));
        self.keys_left.set(bootstrap.map_or(0, |of| gauge(of.keys_total.saturating_sub(of.keys_done))));
        self.seconds_left.set(bootstrap.map_or(0, |of| of.seconds_left.map_or(-1, gauge)));
        let estimates = status.hints.iter().filter_map(|hint| Some((hint.name.clone(), hint.seconds_left?)));
        replace(&self.hint_seconds_left, "target", estimates);
    }
}
