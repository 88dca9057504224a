//! Checks that the documentation and deployment files name only metrics and settings that exist.

use dunlin_api::{
    BackupKind, BusyPartition, ClusterStatus, HintStatus, LargePartition, LastBackup, MemberAddresses, MemberState,
    MemberStatus, PartitionOutliers, Timestamp, TransferStatus,
};
use dunlin_core::node::NodeEvent;
use dunlin_core::replication::{Failure, Outcome};
use dunlin_host::settings::SETTING_SPECS;
use dunlin_model::base::{NodeId, WallTime};
use dunlin_model::policy::{KeyPrefix, Namespace, Namespaces};
use dunlin_runtime::telemetry::metrics::Metrics;
use dunlin_runtime::transport::TransportCounters;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect(path)
}

/// Returns the words of `text` that start with `prefix`.
fn words<'a>(text: &'a str, prefix: &str) -> BTreeSet<&'a str> {
    let pieces = text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
    pieces.filter(|word| word.starts_with(prefix)).collect()
}

/// Returns the `/metrics` text after recording a sample for every labeled metric.
fn metrics() -> String {
    let metrics = Metrics::new();
    metrics.record("get", 200, Duration::from_millis(1));
    metrics.count_event(NodeEvent::HintStored);
    metrics.count_query("scan");
    metrics.count_server_error("put", "disk_full");
    metrics.count_batch_operation("batch_read");
    let namespaces =
        Namespaces::new([(KeyPrefix::default(), Namespace { max_bytes: Some(1), ..Namespace::default() })]);
    metrics.observe_namespaces(&namespaces, &[(KeyPrefix::default(), 1)].into());
    metrics.certificate("peer", Some(1));
    metrics.count_quorum("read", &Outcome::Failed(Failure::NotReady));
    metrics.observe_lag("shard", Duration::from_millis(1));
    metrics.observe_in_flight(0, (1, 1));
    metrics.observe_peers(&TransportCounters::default());
    let hints = vec![HintStatus { seconds_left: Some(1), ..HintStatus::new(NodeId(1), 1, 1) }];
    let transfers = vec![TransferStatus { owner: "a".into(), ..TransferStatus::default() }];
    let members = vec![MemberStatus {
        cluster_versions: None,
        name: "a".into(),
        id: NodeId(1),
        state: MemberState::Alive,
        incarnation: 1,
        addresses: MemberAddresses::default(),
        zone: String::new(),
        capacity: 1,
        version: String::new(),
        clock_skew_ms: Some(0),
    }];
    let outliers = PartitionOutliers {
        large: vec![LargePartition { partition: 0, bytes: 1, keys: 1, partition_key: None }],
        busy: vec![BusyPartition { partition: 0, requests_per_second: 1, partition_key: None }],
    };
    let last_backups =
        vec![LastBackup { kind: BackupKind::File, prefix: KeyPrefix::default(), recorded_at: Timestamp(WallTime(1)) }];
    metrics.render(&ClusterStatus { last_backups, outliers, members, hints, transfers, ..ClusterStatus::default() })
}

/// Returns the metric names registered in the source code. A labeled metric is exported only once it has a sample.
fn registered() -> Vec<String> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/runtime/telemetry/metrics");
    let files = fs::read_dir(directory)
        .expect("the metrics directory should exist")
        .map(|file| file.expect("the entry should be readable").path());
    let texts: String = files.map(|file| fs::read_to_string(file).expect("the file should be readable")).collect();
    let calls =
        texts.split(".register(").skip(1).filter_map(|call| call.trim_start().strip_prefix('"')?.split('"').next());
    calls.map(String::from).collect()
}

#[test]
fn every_registered_metric_is_exported() {
    let (exported, registered) = (metrics(), registered());
    assert!(registered.len() > 30, "{registered:?}");
    for name in registered {
        let headers = [format!("# TYPE {name} "), format!("# TYPE dunlin_{name} ")];
        let is_exported = exported.lines().any(|line| headers.iter().any(|header| line.starts_with(header)));
        assert!(is_exported, "record a sample of {name} in `metrics`");
    }
}

/// Returns the exported metric names as they appear in queries.
fn names() -> BTreeSet<String> {
    let exported = metrics();
    let types = exported.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let name = |(name, kind)| match kind {
        "counter" => format!("{name}_total"),
        "info" => format!("{name}_info"),
        _ => String::from(name),
    };
    types.map(name).collect()
}

#[test]
fn monitoring_guide_lists_exactly_the_exported_metrics() {
    let page = read("docs/guide/monitoring.md");
    let table = page
        .split("\n| Metric |")
        .nth(1)
        .and_then(|rest| rest.split("\n\n").next())
        .expect("the page should have a metrics table");
    let cells = table.lines().skip(2).filter_map(|row| row.split('|').nth(1));
    let documented: BTreeSet<String> =
        cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(String::from).collect();
    let exported = names();
    assert!(exported.len() > 30, "too few metrics: {exported:?}");
    let (unknown, missing): (Vec<_>, Vec<_>) =
        (documented.difference(&exported).collect(), exported.difference(&documented).collect());
    assert!(unknown.is_empty(), "the monitoring guide lists unknown metrics: {unknown:?}");
    assert!(missing.is_empty(), "the monitoring guide omits these metrics: {missing:?}");
}

#[test]
fn dashboard_alerts_and_guide_use_only_existing_metrics() {
    let exported = metrics();
    let exported = words(&exported, "dunlin_");
    for path in ["configs/grafana-dashboard.json", "configs/prometheus-rules.yaml", "docs/guide/monitoring.md"] {
        let text = read(path);
        let used = words(&text, "dunlin_");
        assert!(used.len() > 5, "{path} uses too few metrics: {used:?}");
        let missing: Vec<_> = used.difference(&exported).collect();
        assert!(missing.is_empty(), "{path} uses unknown metrics: {missing:?}");
    }
}

#[test]
fn container_environment_variables_are_settings() {
    let settings: BTreeSet<String> =
        SETTING_SPECS.iter().flat_map(|spec| [spec.variable(), spec.default_variable()]).collect();
    for path in ["Dockerfile", "compose.yaml", "configs/kubernetes.yaml"] {
        let text = read(path);
        let mut set = words(&text, "DUNLIN_");
        // Compose and the commands read these variables.
        set.retain(|name| !["DUNLIN_IMAGE", "DUNLIN_URL", "DUNLIN_CA"].contains(name));
        assert!(set.len() > 1, "{path} sets {set:?}");
        assert!(
            set.iter().all(|name| settings.contains(*name)),
            "{path} sets {set:?}; the valid names are {settings:?}"
        );
    }
}
