//! Network faults between nodes: partitions and degraded links.

use crate::live::cluster::link::Link;
use crate::live::cluster::local::Topology;
use crate::live::cluster::proxy::Network;
use crate::live::harness::Harness;
use crate::live::report::faults::FaultKind;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Time allowed for the two sides of a partition to declare each other dead: several times the longest suspicion
/// timeout.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The one-way delay of an intercontinental link.
pub(crate) const SLOW: Link = Link { delay: Duration::from_millis(100), ..Link::HEALTHY };

/// A link that drops 5 % of datagrams.
pub(crate) const LOSSY: Link = Link { loss: 0.05, ..Link::HEALTHY };

/// A link with a moderate amount of every fault.
pub(crate) const BAD: Link = Link {
    loss: 0.02,
    duplication: 0.05,
    delay: Duration::from_millis(2),
    jitter: Duration::from_millis(10),
    bytes_per_second: Some(4 << 20),
};

/// Partitions `side` from the other nodes. Clients avoid a single isolated node, because it cannot accept writes.
pub(crate) fn cut_off(harness: &mut Harness, side: &[usize]) -> Result<(), String> {
    if side.len() == 1 {
        harness.load.note_kill(side)
    } else {
        harness.load.note_fault()
    }
    change_links(harness, Link::CUT, |one, other| side.contains(&one) != side.contains(&other))?;
    let names = harness.names(side);
    let at_ms = harness.log_event(&format!("partitioned {} from the other nodes", names.join(", ")));
    harness.report.faults.begin(FaultKind::Cut, at_ms, names);
    Ok(())
}

/// Drops all datagrams from `from` to `to`. The opposite direction keeps working.
pub(crate) fn cut_one_way(harness: &mut Harness, from: usize, to: usize) -> Result<(), String> {
    harness.load.note_fault();
    proxy(harness)?.set_one_way(from, to, Link::CUT);
    let names = harness.names(&[from, to]);
    let at_ms = harness.log_event(&format!("cut the link from {} in one direction", names.join(" to ")));
    harness.report.faults.begin(FaultKind::Cut, at_ms, names);
    Ok(())
}

/// Applies `link` to all links of `nodes`.
pub(crate) fn degrade(harness: &mut Harness, nodes: &[usize], link: Link) -> Result<(), String> {
    harness.load.note_fault();
    change_links(harness, link, |one, other| nodes.contains(&one) || nodes.contains(&other))?;
    let names = harness.names(nodes);
    let at_ms = harness.log_event(&format!("links of {}: {link}", names.join(", ")));
    let kind = if link.loss > 0.0 || link.duplication > 0.0 { FaultKind::Lossy } else { FaultKind::Slow };
    harness.report.faults.begin(kind, at_ms, names);
    Ok(())
}

/// Applies `link` to each pair of nodes in different zones, which also ends a partition between zones. Returns the run
/// time in milliseconds.
pub(crate) fn connect_zones(harness: &mut Harness, topology: Topology, link: Link) -> Result<u64, String> {
    change_links(harness, link, |one, other| topology.zone_of(one) != topology.zone_of(other))?;
    let at_ms = harness.log_event(&format!("links between zones: {link}"));
    harness.report.faults.end(&[FaultKind::Cut], at_ms, None);
    Ok(at_ms)
}

/// Splits the cluster into two halves and one bridge node that reaches both.
pub(crate) fn cut_to_bridge(harness: &mut Harness) -> Result<(), String> {
    let mut nodes: Vec<usize> = (0..harness.cluster.nodes.len()).collect();
    harness.random.shuffle(&mut nodes);
    let bridge = nodes.pop().unwrap_or_default();
    let (one, other) = nodes.split_at(nodes.len() / 2);
    let what = format!(
        "split the cluster into two halves that are connected only through {}",
        harness.names(&[bridge]).join("")
    );
    cut_where(harness, &what, |a, b| {
        (one.contains(&a) && other.contains(&b)) || (one.contains(&b) && other.contains(&a))
    })
}

/// Arranges the nodes in a ring in which each reaches only its neighbors, so that each reaches a different majority.
pub(crate) fn cut_to_ring(harness: &mut Harness) -> Result<(), String> {
    let count = harness.cluster.nodes.len();
    let mut positions: Vec<usize> = (0..count).collect();
    harness.random.shuffle(&mut positions);
    // The smallest number of neighbors on each side that gives a node a majority.
    let reach = (count / 2).div_ceil(2);
    if count < 2 * reach + 2 {
        return Err(format!("the ring scenario needs at least 4 nodes, not {count}"));
    }
    cut_where(harness, "cut links so that each node reaches a different majority", |a, b| {
        let distance = positions[a].abs_diff(positions[b]);
        distance.min(count - distance) > reach
    })
}

fn cut_where(harness: &mut Harness, what: &str, which: impl Fn(usize, usize) -> bool) -> Result<(), String> {
    harness.load.note_fault();
    change_links(harness, Link::CUT, which)?;
    let at_ms = harness.log_event(what);
    let all: Vec<usize> = (0..harness.cluster.nodes.len()).collect();
    harness.report.faults.begin(FaultKind::Cut, at_ms, harness.names(&all));
    Ok(())
}

/// Removes all link faults. Returns the run time in milliseconds.
pub(crate) fn heal(harness: &mut Harness) -> Result<u64, String> {
    harness.load.note_fault();
    change_links(harness, Link::HEALTHY, |_, _| true)?;
    let at_ms = harness.log_event("healed all links");
    harness.report.faults.end(&[FaultKind::Cut, FaultKind::Slow, FaultKind::Lossy], at_ms, None);
    Ok(at_ms)
}

/// Waits until every node reports only its own side as alive, so that the scenario exercises failure detection.
pub(crate) async fn wait_for_detection(harness: &mut Harness, side: &[usize]) -> Result<(), String> {
    let begun = Instant::now();
    let nodes = harness.cluster.nodes.len();
    for node in 0..nodes {
        let expected = if side.contains(&node) { side.len() } else { nodes - side.len() };
        loop {
            let alive = harness.probe().cluster(node).await?.alive();
            if alive == expected {
                break;
            }
            if begun.elapsed() >= DETECTION_TIMEOUT {
                let name = &harness.cluster.nodes[node].name;
                let why = format!("{name} reports {alive} nodes alive during the partition; expected {expected}");
                return Err(harness.fail_cluster(why));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    harness.log_event(&format!("both sides detected the partition after {} ms", begun.elapsed().as_millis()));
    Ok(())
}

fn proxy(harness: &Harness) -> Result<&Network, String> {
    harness.cluster.network.as_ref().ok_or("this scenario has no network proxy".into())
}

fn change_links(harness: &Harness, link: Link, which: impl Fn(usize, usize) -> bool) -> Result<(), String> {
    let network = proxy(harness)?;
    let nodes = harness.cluster.nodes.len();
    let pairs = (0..nodes).flat_map(|one| (one + 1..nodes).map(move |other| (one, other)));
    pairs.filter(|(one, other)| which(*one, *other)).for_each(|(one, other)| network.set(one, other, link));
    Ok(())
}
