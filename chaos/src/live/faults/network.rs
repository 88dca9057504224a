//! What scenarios do to the network between the nodes.

use super::faults::FaultKind;
use super::link::Link;
use super::network::Network;
use super::stage::Harness;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How long both sides of a cut may take to give each other up: some times the longest suspicion.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Between two looks whether they have.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Harness {
    /// Fewer than half of the nodes, at random: one of three, two of five.
    pub(super) fn minority(&mut self) -> Vec<usize> {
        let nodes = self.cluster.nodes.len();
        let mut side: Vec<usize> = (0..nodes).collect();
        self.random.shuffle(&mut side);
        side.truncate((nodes - 1) / 2);
        side.sort_unstable();
        side
    }

    /// Cuts these nodes off from all others; among themselves they go on. A single one cannot take writes, so clients
    /// stay away from it.
    pub(super) fn cut_off(&mut self, side: &[usize]) -> Result<(), String> {
        if side.len() == 1 {
            self.load.note_kill(side)
        } else {
            self.load.note_fault()
        }
        self.load.tracker.mark_cut_off(side);
        self.change_links(Link::CUT, |one, other| side.contains(&one) != side.contains(&other))?;
        let names = self.names(side);
        let at_ms = self.log_event(&format!("{} cut off from the others", names.join(", ")));
        self.report.faults.begin(FaultKind::Cut, at_ms, names);
        Ok(())
    }

    /// Nothing that the one node sends reaches the other, which is heard by it as before.
    pub(super) fn cut_one_way(&mut self, from: usize, to: usize) -> Result<(), String> {
        self.load.note_fault();
        self.network()?.set_one_way(from, to, Link::CUT);
        let names = self.names(&[from, to]);
        let at_ms = self.log_event(&format!("the link from {} is cut, not the one back", names.join(" to ")));
        self.report.faults.begin(FaultKind::Cut, at_ms, names);
        Ok(())
    }

    /// Makes every link of these nodes like this.
    pub(super) fn disturb(&mut self, nodes: &[usize], link: Link) -> Result<(), String> {
        self.load.note_fault();
        self.change_links(link, |one, other| nodes.contains(&one) || nodes.contains(&other))?;
        let names = self.names(nodes);
        let at_ms = self.log_event(&format!("links of {}: {link}", names.join(", ")));
        let kind = if link.loss > 0.0 || link.duplication > 0.0 { FaultKind::Lossy } else { FaultKind::Slow };
        self.report.faults.begin(kind, at_ms, names);
        Ok(())
    }

    /// Two halves that no link joins, and one node that both have links to.
    pub(super) fn cut_to_bridge(&mut self) -> Result<(), String> {
        let mut nodes: Vec<usize> = (0..self.cluster.nodes.len()).collect();
        self.random.shuffle(&mut nodes);
        let bridge = nodes.pop().unwrap_or_default();
        let (one, other) = nodes.split_at(nodes.len() / 2);
        let what = format!("only {} is linked with both halves", self.names(&[bridge]).join(""));
        self.cut_where(&what, |a, b| {
            (one.contains(&a) && other.contains(&b)) || (one.contains(&b) && other.contains(&a))
        })
    }

    /// Every node keeps its links to a majority, and no two to the same one: a ring, of which each sees only its neighbours.
    pub(super) fn cut_to_ring(&mut self) -> Result<(), String> {
        let count = self.cluster.nodes.len();
        let mut places: Vec<usize> = (0..count).collect();
        self.random.shuffle(&mut places);
        // Itself and so many on either side are the least majority that can be had.
        let reach = (count / 2).div_ceil(2);
        if count < 2 * reach + 2 {
            return Err(format!("of {count} nodes everybody is everybody's neighbour: this takes four or more"));
        }
        self.cut_where("each node is linked with a majority, and no two with the same", |a, b| {
            let distance = places[a].abs_diff(places[b]);
            distance.min(count - distance) > reach
        })
    }

    fn cut_where(&mut self, what: &str, which: impl Fn(usize, usize) -> bool) -> Result<(), String> {
        self.load.note_fault();
        self.change_links(Link::CUT, which)?;
        let at_ms = self.log_event(what);
        let all: Vec<usize> = (0..self.cluster.nodes.len()).collect();
        self.report.faults.begin(FaultKind::Cut, at_ms, self.names(&all));
        Ok(())
    }

    /// All links are sound again. Returns when, in the run's time.
    pub(super) fn heal(&mut self) -> Result<u64, String> {
        self.load.note_fault();
        self.change_links(Link::HEALTHY, |_, _| true)?;
        let at_ms = self.log_event("all links are sound");
        self.report.faults.end(&[FaultKind::Cut, FaultKind::Slow, FaultKind::Lossy], at_ms, None);
        Ok(at_ms)
    }

    /// Waits until each side has given up the other: a cut that nobody has noticed shows nothing.
    pub(super) async fn until_apart(&mut self, side: &[usize]) -> Result<(), String> {
        let (begun, nodes) = (Instant::now(), self.cluster.nodes.len());
        for node in 0..nodes {
            let expected = if side.contains(&node) { side.len() } else { nodes - side.len() };
            loop {
                let alive = self.probe().cluster(node).await?.alive();
                if alive == expected {
                    break;
                }
                if begun.elapsed() >= DETECTION_TIMEOUT {
                    let name = &self.cluster.nodes[node].name;
                    let why = format!("{name} sees {alive} nodes alive behind a cut, not {expected}");
                    return Err(self.fail_cluster(why));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        self.log_event(&format!("each side sees the other down after {} ms", begun.elapsed().as_millis()));
        Ok(())
    }

    fn network(&self) -> Result<&Network, String> {
        self.cluster.network.as_ref().ok_or("this scenario has no network of its own".into())
    }

    fn change_links(&self, link: Link, which: impl Fn(usize, usize) -> bool) -> Result<(), String> {
        let network = self.network()?;
        let nodes = self.cluster.nodes.len();
        let pairs = (0..nodes).flat_map(|one| (one + 1..nodes).map(move |other| (one, other)));
        pairs.filter(|(one, other)| which(*one, *other)).for_each(|(one, other)| network.set(one, other, link));
        Ok(())
    }
}
