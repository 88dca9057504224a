//! Which nodes are worth asking, and which were killed when.

use super::outcome::{NodeFate, Observed, Outcome, classify};
use dunlin::base::Random;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// What clients and the scenario share about the nodes.
#[derive(Debug)]
pub(crate) struct NodeTracker {
    started: Instant,
    names: Vec<String>,
    nodes: Mutex<Vec<NodeRecord>>,
    cut: Mutex<Option<Cut>>,
}

/// The last cut through the network.
#[derive(Debug)]
struct Cut {
    at_ms: u64,
    /// The nodes on one side of it.
    side: Vec<usize>,
}

#[derive(Debug, Clone, Copy)]
struct NodeRecord {
    up: bool,
    kills: u32,
    /// The last kill.
    killed_ms: Option<u64>,
    /// The start after it.
    restarted_ms: Option<u64>,
    /// It was asked to end, and is not back yet.
    stopping: bool,
}

/// A node's standing when a request was sent to it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Attempt {
    pub(crate) node: usize,
    /// When it was made, in the run's time.
    pub(crate) at_ms: u64,
    kills: u32,
}

/// A request begun later than this after a kill had no reason to go to the killed node: promise P6 gives the
/// others so long to notice.
const DETECTION_WINDOW_MS: u64 = 2_000;

/// The number of the node of this name.
pub(crate) fn node_of(name: &str) -> Option<usize> {
    name.strip_prefix("node")?.parse::<usize>().ok()?.checked_sub(1)
}

impl NodeTracker {
    /// So many up, and so many more that are not there yet, at the beginning of the run's time.
    pub(crate) fn new(nodes: usize, more: usize) -> NodeTracker {
        NodeTracker::named((1..=nodes + more).map(|number| format!("node{number}")).collect(), nodes)
    }

    /// Those of these names, of which the first so many are up.
    pub(crate) fn named(names: Vec<String>, up: usize) -> NodeTracker {
        let standing = NodeRecord { up: true, kills: 0, killed_ms: None, restarted_ms: None, stopping: false };
        let mut standings = vec![standing; up];
        standings.resize(names.len(), NodeRecord { up: false, ..standing });
        NodeTracker { started: Instant::now(), names, nodes: Mutex::new(standings), cut: Mutex::new(None) }
    }

    /// Milliseconds since the run began.
    pub(crate) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// What people call it.
    pub(crate) fn name(&self, node: usize) -> &str {
        self.names.get(node).map_or("nobody", String::as_str)
    }

    /// How many nodes there are, up or not.
    pub(crate) fn count(&self) -> usize {
        self.nodes().len()
    }

    /// One of those that are up; none if none is.
    pub(crate) fn choose(&self, random: &mut Random) -> Option<Attempt> {
        let at_ms = self.now_ms();
        let nodes = self.nodes();
        let up: Vec<usize> = (0..nodes.len()).filter(|node| nodes[*node].up).collect();
        random.pick(&up).map(|node| Attempt { node: *node, at_ms, kills: nodes[*node].kills })
    }

    /// What came of a write that was sent at the mark.
    pub(crate) fn outcome(&self, mark: Attempt, seen: Observed) -> Outcome {
        let fate = match seen {
            Observed::LostAt(node) => self.forwarded_fate(mark, node),
            Observed::Status(_) | Observed::Unreachable | Observed::NoResponse => self.fate(mark),
        };
        classify(seen, fate)
    }

    /// What has become of the node since the mark was made.
    fn fate(&self, mark: Attempt) -> NodeFate {
        let standing = self.nodes()[mark.node];
        match standing.up && standing.kills == mark.kills {
            true if standing.stopping => NodeFate::Stopped,
            true => NodeFate::Alive,
            false => NodeFate::Killed,
        }
    }

    /// What became of a request, begun at the mark, that another node passed on to this one and that an
    /// answer calls lost there. A node that was started again before the request began has no excuse. One behind a cut
    /// is as good as killed for those on the other side.
    fn forwarded_fate(&self, mark: Attempt, node: usize) -> NodeFate {
        if self.crosses_cut(mark, node) {
            return NodeFate::Killed;
        }
        let Some(standing) = self.nodes().get(node).copied() else { return NodeFate::Alive };
        let lately = standing.killed_ms.is_some_and(|killed_ms| mark.at_ms <= killed_ms + DETECTION_WINDOW_MS);
        let was_back = standing.restarted_ms.is_some_and(|restarted_ms| restarted_ms <= mark.at_ms);
        if lately && !was_back { NodeFate::Killed } else { NodeFate::Alive }
    }

    fn crosses_cut(&self, mark: Attempt, node: usize) -> bool {
        let cut = self.cut.lock().unwrap_or_else(PoisonError::into_inner);
        cut.as_ref().is_some_and(|cut| {
            cut.side.contains(&mark.node) != cut.side.contains(&node) && mark.at_ms <= cut.at_ms + DETECTION_WINDOW_MS
        })
    }

    /// These are being cut off from all others.
    pub(crate) fn mark_cut_off(&self, side: &[usize]) {
        let cut = Cut { at_ms: self.now_ms(), side: side.into() };
        *self.cut.lock().unwrap_or_else(PoisonError::into_inner) = Some(cut);
    }

    /// Those that are up.
    pub(crate) fn up(&self) -> Vec<usize> {
        let nodes = self.nodes();
        (0..nodes.len()).filter(|node| nodes[*node].up).collect()
    }

    /// It is being killed: nobody is sent there any more.
    pub(crate) fn mark_killed(&self, node: usize) {
        let now_ms = self.now_ms();
        let standing = &mut self.nodes()[node];
        let kills = standing.kills + 1;
        *standing = NodeRecord { up: false, kills, killed_ms: Some(now_ms), restarted_ms: None, stopping: false };
    }

    /// It is being asked to end. Clients are not told: they find out.
    pub(crate) fn mark_stopping(&self, node: usize) {
        self.nodes()[node].stopping = true;
    }

    /// Its process is being started again.
    pub(crate) fn mark_restarted(&self, node: usize) {
        let now_ms = self.now_ms();
        self.nodes()[node].restarted_ms = Some(now_ms);
    }

    /// It is ready again.
    pub(crate) fn mark_ready(&self, node: usize) {
        let standing = &mut self.nodes()[node];
        (standing.up, standing.stopping) = (true, false);
    }

    fn nodes(&self) -> std::sync::MutexGuard<'_, Vec<NodeRecord>> {
        self.nodes.lock().expect("held only within this file, where nothing panics")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_open_across_a_kill_is_at_a_killed_node_even_after_the_restart() {
        let (fleet, mut random) = (NodeTracker::new(1, 0), Random::from_seed(1));
        let before = fleet.choose(&mut random).unwrap();
        assert_eq!(fleet.fate(before), NodeFate::Alive);
        fleet.mark_killed(0);
        assert_eq!(fleet.fate(before), NodeFate::Killed);
        assert!(fleet.choose(&mut random).is_none());
        fleet.mark_ready(0);
        assert_eq!(fleet.fate(before), NodeFate::Killed);
        let after = fleet.choose(&mut random).unwrap();
        assert_eq!(fleet.fate(after), NodeFate::Alive);
    }

    #[test]
    fn a_node_asked_to_end_has_left_until_it_is_back() {
        let (fleet, mut random) = (NodeTracker::new(1, 0), Random::from_seed(1));
        fleet.mark_stopping(0);
        let mark = fleet.choose(&mut random).unwrap();
        assert_eq!(fleet.fate(mark), NodeFate::Stopped);
        fleet.mark_ready(0);
        assert_eq!(fleet.fate(mark), NodeFate::Alive);
    }

    #[test]
    fn a_request_passed_on_is_lost_with_a_node_only_around_its_kill() {
        let (fleet, mut random) = (NodeTracker::new(2, 0), Random::from_seed(1));
        let mark = fleet.choose(&mut random).unwrap();
        assert_eq!(fleet.forwarded_fate(mark, 1), NodeFate::Alive, "nothing was killed");
        fleet.mark_killed(1);
        let killed_ms = fleet.nodes()[1].killed_ms.unwrap();
        let fate = |at_ms| fleet.forwarded_fate(Attempt { at_ms, ..mark }, 1);
        assert_eq!(fate(0), NodeFate::Killed, "begun before the kill");
        assert_eq!(fate(killed_ms + 2_000), NodeFate::Killed, "not yet noticed");
        assert_eq!(fate(killed_ms + 2_001), NodeFate::Alive, "long noticed");
        assert_eq!(fleet.forwarded_fate(mark, 0), NodeFate::Alive, "another node");
        assert_eq!(fleet.forwarded_fate(mark, 7), NodeFate::Alive, "no such node");
        fleet.nodes()[1].restarted_ms = Some(50);
        assert_eq!(fate(49), NodeFate::Killed);
        assert_eq!(fate(50), NodeFate::Alive, "it was back");
    }

    #[test]
    fn a_request_passed_on_across_a_fresh_cut_is_lost_and_one_that_stays_on_its_side_is_not() {
        let (fleet, mut random) = (NodeTracker::new(3, 0), Random::from_seed(1));
        let mark = Attempt { node: 0, ..fleet.choose(&mut random).unwrap() };
        assert_eq!(fleet.forwarded_fate(mark, 2), NodeFate::Alive);
        fleet.mark_cut_off(&[0, 1]);
        assert_eq!((fleet.forwarded_fate(mark, 2), fleet.forwarded_fate(mark, 1)), (NodeFate::Killed, NodeFate::Alive));
        let late = Attempt { at_ms: fleet.now_ms() + DETECTION_WINDOW_MS + 1_000, ..mark };
        assert_eq!(fleet.forwarded_fate(late, 2), NodeFate::Alive, "long noticed");
    }

    #[test]
    fn nodes_are_numbered_from_one() {
        assert_eq!((node_of("node1"), node_of("node12")), (Some(0), Some(11)));
        assert_eq!((node_of("node0"), node_of("n1"), node_of("")), (None, None, None));
    }
}
