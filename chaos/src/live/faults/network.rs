//! What scenarios do to the network between the nodes.

use crate::live::cluster::link::Link;
use crate::live::cluster::proxy::Network;
use crate::live::harness::Harness;
use crate::live::report::faults::FaultKind;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How long both sides of a cut may take to give each other up: some times the longest suspicion.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Between two looks whether they have.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Cuts these nodes off from all others; among themselves they go on. A single one cannot take writes, so clients
/// stay away from it.
pub(crate) fn cut_off(harness: &mut Harness, side: &[usize]) -> Result<(), String> {
    if side.len() == 1 {
        harness.load.note_kill(side)
    } else {
        harness.load.note_fault()
    }
    harness.load.tracker.mark_cut_off(side);
    change_links(harness, Link::CUT, |one, other| side.contains(&one) != side.contains(&other))?;
    let names = harness.names(side);
    let at_ms = harness.log_event(&format!("{} cut off from the others", names.join(", ")));
    harness.report.faults.begin(FaultKind::Cut, at_ms, names);
    Ok(())
}

/// Nothing that the one node sends reaches the other, which is heard by it as before.
pub(crate) fn cut_one_way(harness: &mut Harness, from: usize, to: usize) -> Result<(), String> {
    harness.load.note_fault();
    proxy(harness)?.set_one_way(from, to, Link::CUT);
    let names = harness.names(&[from, to]);
    let at_ms = harness.log_event(&format!("the link from {} is cut, not the one back", names.join(" to ")));
    harness.report.faults.begin(FaultKind::Cut, at_ms, names);
    Ok(())
}

/// Makes every link of these nodes like this.
pub(crate) fn degrade(harness: &mut Harness, nodes: &[usize], link: Link) -> Result<(), String> {
    harness.load.note_fault();
    change_links(harness, link, |one, other| nodes.contains(&one) || nodes.contains(&other))?;
    let names = harness.names(nodes);
    let at_ms = harness.log_event(&format!("links of {}: {link}", names.join(", ")));
    let kind = if link.loss > 0.0 || link.duplication > 0.0 { FaultKind::Lossy } else { FaultKind::Slow };
    harness.report.faults.begin(kind, at_ms, names);
    Ok(())
}

/// Two halves that no link joins, and one node that both have links to.
pub(crate) fn cut_to_bridge(harness: &mut Harness) -> Result<(), String> {
    let mut nodes: Vec<usize> = (0..harness.cluster.nodes.len()).collect();
    harness.random.shuffle(&mut nodes);
    let bridge = nodes.pop().unwrap_or_default();
    let (one, other) = nodes.split_at(nodes.len() / 2);
    let what = format!("only {} is linked with both halves", harness.names(&[bridge]).join(""));
    cut_where(harness, &what, |a, b| {
        (one.contains(&a) && other.contains(&b)) || (one.contains(&b) && other.contains(&a))
    })
}

/// Every node keeps its links to a majority, and no two to the same one: a ring, of which each sees only its neighbours.
pub(crate) fn cut_to_ring(harness: &mut Harness) -> Result<(), String> {
    let count = harness.cluster.nodes.len();
    let mut places: Vec<usize> = (0..count).collect();
    harness.random.shuffle(&mut places);
    // Itself and so many on either side are the least majority that can be had.
    let reach = (count / 2).div_ceil(2);
    if count < 2 * reach + 2 {
        return Err(format!("of {count} nodes everybody is everybody's neighbour: this takes four or more"));
    }
    cut_where(harness, "each node is linked with a majority, and no two with the same", |a, b| {
        let distance = places[a].abs_diff(places[b]);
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

/// All links are sound again. Returns when, in the run's time.
pub(crate) fn heal(harness: &mut Harness) -> Result<u64, String> {
    harness.load.note_fault();
    change_links(harness, Link::HEALTHY, |_, _| true)?;
    let at_ms = harness.log_event("all links are sound");
    harness.report.faults.end(&[FaultKind::Cut, FaultKind::Slow, FaultKind::Lossy], at_ms, None);
    Ok(at_ms)
}

/// Waits until each side has given up the other: a cut that nobody has noticed shows nothing.
pub(crate) async fn wait_for_detection(harness: &mut Harness, side: &[usize]) -> Result<(), String> {
    let (begun, nodes) = (Instant::now(), harness.cluster.nodes.len());
    for node in 0..nodes {
        let expected = if side.contains(&node) { side.len() } else { nodes - side.len() };
        loop {
            let alive = harness.probe().cluster(node).await?.alive();
            if alive == expected {
                break;
            }
            if begun.elapsed() >= DETECTION_TIMEOUT {
                let name = &harness.cluster.nodes[node].name;
                let why = format!("{name} sees {alive} nodes alive behind a cut, not {expected}");
                return Err(harness.fail_cluster(why));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    harness.log_event(&format!("each side sees the other down after {} ms", begun.elapsed().as_millis()));
    Ok(())
}

fn proxy(harness: &Harness) -> Result<&Network, String> {
    harness.cluster.network.as_ref().ok_or("this scenario has no network of its own".into())
}

fn change_links(harness: &Harness, link: Link, which: impl Fn(usize, usize) -> bool) -> Result<(), String> {
    let network = proxy(harness)?;
    let nodes = harness.cluster.nodes.len();
    let pairs = (0..nodes).flat_map(|one| (one + 1..nodes).map(move |other| (one, other)));
    pairs.filter(|(one, other)| which(*one, *other)).for_each(|(one, other)| network.set(one, other, link));
    Ok(())
}
