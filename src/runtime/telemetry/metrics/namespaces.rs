//! Metrics for the usage and the quotas of namespaces.

use dunlin_model::base::KeyPrefix;
use dunlin_model::policy::Namespaces;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;

type ByNamespace = Family<[(&'static str, String); 1], Gauge>;

#[derive(Debug, Default)]
pub(super) struct NamespaceMetrics {
    used: ByNamespace,
    max: ByNamespace,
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
        replace(&self.used, usage.iter().map(|(prefix, bytes)| (prefix, *bytes)));
        replace(&self.max, namespaces.iter().filter_map(|(prefix, namespace)| Some((prefix, namespace.max_bytes?))));
    }
}

fn replace<'a>(family: &ByNamespace, values: impl Iterator<Item = (&'a KeyPrefix, u64)>) {
    family.clear();
    for (prefix, bytes) in values {
        // The text of a prefix is percent-encoded, so it needs no escaping in a label.
        family.get_or_create(&[("namespace", prefix.to_string())]).set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}
