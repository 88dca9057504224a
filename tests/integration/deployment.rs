//! What operators read and deploy names only what there is: metrics, and variables of settings.

use dunlin::base::NodeId;
use dunlin::node::NodeEvent;
use dunlin::replication::{Failure, Outcome};
use dunlin::runtime::settings::SETTING_SPECS;
use dunlin::runtime::telemetry::metrics::Metrics;
use dunlin::runtime::telemetry::status::{ClusterStatus, HintStatus, TransferStatus};
use dunlin::runtime::transport::TransportCounters;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect(path)
}

/// Every word of a text that begins so.
fn words<'a>(text: &'a str, beginning: &str) -> BTreeSet<&'a str> {
    let pieces = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    pieces.filter(|word| word.starts_with(beginning)).collect()
}

/// What a node tells that has met everything there is a metric for.
fn metrics() -> String {
    let metrics = Metrics::new();
    metrics.record("get", 200, Duration::from_millis(1));
    metrics.count_event(NodeEvent::HintStored);
    metrics.certificate("peer", Some(1));
    metrics.count_quorum("read", &Outcome::Failed(Failure::NotReady));
    metrics.observe_lag("shard", Duration::from_millis(1));
    metrics.observe_in_flight(0, (1, 1));
    metrics.observe_peers(&TransportCounters::default());
    let hints = vec![HintStatus { target: NodeId(1), count: 1, bytes: 1 }];
    let transfers = vec![TransferStatus { owner: "a".into(), ..TransferStatus::default() }];
    metrics.render(&ClusterStatus { hints, transfers, ..ClusterStatus::default() })
}

/// The names by which the program registers metrics. Those with labels are not told before they have met something.
fn registered() -> Vec<String> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/runtime/telemetry/metrics");
    let files = fs::read_dir(directory).expect("modules of metrics").map(|file| file.expect("a module").path());
    let texts: String = files.map(|file| fs::read_to_string(file).expect("a module")).collect();
    let calls =
        texts.split(".register(").skip(1).filter_map(|call| call.trim_start().strip_prefix('"')?.split('"').next());
    calls.map(String::from).collect()
}

#[test]
fn nothing_is_registered_that_these_tests_do_not_see() {
    let (told, registered) = (metrics(), registered());
    assert!(registered.len() > 30, "{registered:?}");
    for name in registered {
        let begins = [format!("# TYPE {name} "), format!("# TYPE dunlin_{name} ")];
        let is_told = told.lines().any(|line| begins.iter().any(|begin| line.starts_with(begin)));
        assert!(is_told, "let `metrics` above meet a {name}");
    }
}

/// The names of those metrics, as queries have them.
fn names() -> BTreeSet<String> {
    let told = metrics();
    let types = told.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let name = |(name, kind)| match kind {
        "counter" => format!("{name}_total"),
        "info" => format!("{name}_info"),
        _ => String::from(name),
    };
    types.map(name).collect()
}

#[test]
fn the_page_has_every_metric_and_no_other() {
    let page = read("docs/http-api.md");
    let table =
        page.split("\n| metric |").nth(1).and_then(|rest| rest.split("\n\n").next()).expect("a table of metrics");
    let cells = table.lines().skip(2).filter_map(|row| row.split('|').nth(1));
    let named: BTreeSet<String> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(String::from).collect();
    let told = names();
    assert!(told.len() > 30, "a node tells {told:?}");
    let (unknown, missing): (Vec<_>, Vec<_>) = (named.difference(&told).collect(), told.difference(&named).collect());
    assert!(unknown.is_empty(), "docs/http-api.md has {unknown:?}, which no node tells");
    assert!(missing.is_empty(), "docs/http-api.md lacks {missing:?}");
}

#[test]
fn every_metric_of_the_dashboard_and_the_alerts_exists() {
    let told = metrics();
    let told = words(&told, "dunlin_");
    for path in ["configs/grafana-dashboard.json", "configs/prometheus-rules.yaml", "docs/operations.md"] {
        let text = read(path);
        let asked = words(&text, "dunlin_");
        assert!(asked.len() > 5, "{path} asks for {asked:?}");
        let missing: Vec<_> = asked.difference(&told).collect();
        assert!(missing.is_empty(), "{path} asks for {missing:?}, which no node tells");
    }
}

#[test]
fn every_variable_of_the_containers_is_a_setting() {
    let settings: BTreeSet<String> =
        SETTING_SPECS.iter().map(|knob| format!("DUNLIN_{}_{}", knob.section, knob.key).to_uppercase()).collect();
    for path in ["configs/compose.yaml", "configs/kubernetes.yaml"] {
        let text = read(path);
        let set = words(&text, "DUNLIN_");
        assert!(set.len() > 1, "{path} sets {set:?}");
        assert!(set.iter().all(|name| settings.contains(*name)), "{path} sets {set:?}; there are {settings:?}");
    }
}
