//! Metrics for the usage and the quotas of namespaces.

use super::{Labeled, replace};
use dunlin_model::base::KeyPrefix;
use dunlin_model::policy::Namespaces;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct NamespaceMetrics {
    used: Labeled<Gauge, String>,
    max: Labeled<Gauge, String>,
}

impl NamespaceMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "namespace_used_bytes",
            "This node's part of one copy of a namespace's data",
            self.used.clone(),
        );
        registry.register("namespace_max_bytes", "Quota of a namespace", self.max.clone());
    }

    pub(super) fn observe(&self, namespaces: &Namespaces, usage: &BTreeMap<KeyPrefix, u64>) {
        // The text of a prefix is percent-encoded, so it needs no escaping in a label.
        replace(&self.used, "namespace", usage.iter().map(|(prefix, bytes)| (prefix.to_string(), *bytes)));
        let quotas = namespaces.iter().filter_map(|(prefix, of)| Some((prefix.to_string(), of.max_bytes?)));
        replace(&self.max, "namespace", quotas);
    }
}
