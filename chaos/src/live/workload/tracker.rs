//! Tracks which nodes are up and when they were killed, so that clients can pick a node and classify failures.

use super::outcome::{NodeState, Observed, Outcome, classify};
use dunlin::base::Random;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// The state of all nodes, shared by the scenario and the clients.
#[derive(Debug)]
pub(crate) struct NodeTracker {
    started: Instant,
    names: Vec<String>,
    nodes: Mutex<Vec<NodeRecord>>,
    cut: Mutex<Option<Cut>>,
}

/// The most recent network partition.
#[derive(Debug)]
struct Cut {
    at_ms: u64,
    /// The nodes on one side of the partition.
    side: Vec<usize>,
}

#[derive(Debug, Clone, Copy)]
struct NodeRecord {
    up: bool,
    kills: u32,
    /// Time of the last kill.
    killed_ms: Option<u64>,
    /// Time of the restart after the last kill.
    restarted_ms: Option<u64>,
    /// The node received SIGTERM and is not ready again yet.
    stopping: bool,
}

/// The node chosen for a request, and that node's kill count at the time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Attempt {
    pub(crate) node: usize,
    /// When the node was chosen, in milliseconds since the start of the run.
    pub(crate) at_ms: u64,
    kills: u32,
}

/// Time that the availability guarantee allows for detecting a failed node. A request that starts later should not be
/// forwarded to that node.
const DETECTION_WINDOW_MS: u64 = 2_000;

/// Returns the zero-based index of the node named `node<n>`.
pub(crate) fn node_of(name: &str) -> Option<usize> {
    name.strip_prefix("node")?.parse::<usize>().ok()?.checked_sub(1)
}

impl NodeTracker {
    /// Creates a tracker for `nodes` running nodes and `more` nodes that join later. The run time starts now.
    pub(crate) fn new(nodes: usize, more: usize) -> NodeTracker {
        NodeTracker::named((1..=nodes + more).map(|number| format!("node{number}")).collect(), nodes)
    }

    /// Creates a tracker for the nodes in `names`, of which the first `up` are running.
    pub(crate) fn named(names: Vec<String>, up: usize) -> NodeTracker {
        let record = NodeRecord { up: true, kills: 0, killed_ms: None, restarted_ms: None, stopping: false };
        let mut records = vec![record; up];
        records.resize(names.len(), NodeRecord { up: false, ..record });
        NodeTracker { started: Instant::now(), names, nodes: Mutex::new(records), cut: Mutex::new(None) }
    }

    /// Returns the run time: milliseconds since the start of the run.
    pub(crate) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Returns the name of a node.
    pub(crate) fn name(&self, node: usize) -> &str {
        self.names.get(node).map_or("unknown", String::as_str)
    }

    /// Returns the number of nodes, including those that are down.
    pub(crate) fn count(&self) -> usize {
        self.nodes().len()
    }

    /// Picks a random node that is up. Returns `None` if all are down.
    pub(crate) fn choose(&self, random: &mut Random) -> Option<Attempt> {
        let at_ms = self.now_ms();
        let nodes = self.nodes();
        let up: Vec<usize> = (0..nodes.len()).filter(|node| nodes[*node].up).collect();
        random.pick(&up).map(|node| Attempt { node: *node, at_ms, kills: nodes[*node].kills })
    }

    /// Classifies the result of a request by the response and by the state of the node that handled it.
    pub(crate) fn outcome(&self, attempt: Attempt, seen: Observed) -> Outcome {
        let node_state = match seen {
            Observed::LostAt(node) => self.forwarded_node_state(attempt, node),
            Observed::Status(_) | Observed::Unreachable | Observed::NoResponse => self.node_state(attempt),
        };
        classify(seen, node_state)
    }

    /// Returns what happened to the chosen node since the request was sent.
    fn node_state(&self, attempt: Attempt) -> NodeState {
        let record = self.nodes()[attempt.node];
        match record.up && record.kills == attempt.kills {
            true if record.stopping => NodeState::Stopped,
            true => NodeState::Alive,
            false => NodeState::Killed,
        }
    }

    /// Returns the state of `node`, to which the request was forwarded and which did not respond.
    ///
    /// The node counts as alive if it was restarted before the request began. It counts as killed if a recent partition
    /// separates it from the forwarding node.
    fn forwarded_node_state(&self, attempt: Attempt, node: usize) -> NodeState {
        if self.crosses_cut(attempt, node) {
            return NodeState::Killed;
        }
        let Some(record) = self.nodes().get(node).copied() else { return NodeState::Alive };
        let lately = record.killed_ms.is_some_and(|killed_ms| attempt.at_ms <= killed_ms + DETECTION_WINDOW_MS);
        let was_back = record.restarted_ms.is_some_and(|restarted_ms| restarted_ms <= attempt.at_ms);
        if lately && !was_back { NodeState::Killed } else { NodeState::Alive }
    }

    fn crosses_cut(&self, attempt: Attempt, node: usize) -> bool {
        let cut = self.cut.lock().unwrap_or_else(PoisonError::into_inner);
        cut.as_ref().is_some_and(|cut| {
            cut.side.contains(&attempt.node) != cut.side.contains(&node)
                && attempt.at_ms <= cut.at_ms + DETECTION_WINDOW_MS
        })
    }

    /// Records that `side` is being partitioned from the other nodes.
    pub(crate) fn mark_cut_off(&self, side: &[usize]) {
        let cut = Cut { at_ms: self.now_ms(), side: side.into() };
        *self.cut.lock().unwrap_or_else(PoisonError::into_inner) = Some(cut);
    }

    /// Returns the nodes that are up.
    pub(crate) fn up(&self) -> Vec<usize> {
        let nodes = self.nodes();
        (0..nodes.len()).filter(|node| nodes[*node].up).collect()
    }

    /// Records that a node is being killed. Clients stop choosing it.
    pub(crate) fn mark_killed(&self, node: usize) {
        let now_ms = self.now_ms();
        let record = &mut self.nodes()[node];
        let kills = record.kills + 1;
        *record = NodeRecord { up: false, kills, killed_ms: Some(now_ms), restarted_ms: None, stopping: false };
    }

    /// Records that a node is receiving SIGTERM. Clients keep choosing it, as real clients would.
    pub(crate) fn mark_stopping(&self, node: usize) {
        self.nodes()[node].stopping = true;
    }

    /// Records that a node is being restarted.
    pub(crate) fn mark_restarted(&self, node: usize) {
        let now_ms = self.now_ms();
        self.nodes()[node].restarted_ms = Some(now_ms);
    }

    /// Records that a node is ready again.
    pub(crate) fn mark_ready(&self, node: usize) {
        let record = &mut self.nodes()[node];
        (record.up, record.stopping) = (true, false);
    }

    fn nodes(&self) -> std::sync::MutexGuard<'_, Vec<NodeRecord>> {
        self.nodes.lock().expect("no code panics while holding this lock")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_spanning_a_kill_counts_as_killed_after_restart() {
        let (tracker, mut random) = (NodeTracker::new(1, 0), Random::from_seed(1));
        let before = tracker.choose(&mut random).unwrap();
        assert_eq!(tracker.node_state(before), NodeState::Alive);
        tracker.mark_killed(0);
        assert_eq!(tracker.node_state(before), NodeState::Killed);
        assert!(tracker.choose(&mut random).is_none());
        tracker.mark_ready(0);
        assert_eq!(tracker.node_state(before), NodeState::Killed);
        let after = tracker.choose(&mut random).unwrap();
        assert_eq!(tracker.node_state(after), NodeState::Alive);
    }

    #[test]
    fn stopping_node_counts_as_stopped_until_ready() {
        let (tracker, mut random) = (NodeTracker::new(1, 0), Random::from_seed(1));
        tracker.mark_stopping(0);
        let attempt = tracker.choose(&mut random).unwrap();
        assert_eq!(tracker.node_state(attempt), NodeState::Stopped);
        tracker.mark_ready(0);
        assert_eq!(tracker.node_state(attempt), NodeState::Alive);
    }

    #[test]
    fn forwarded_request_is_excused_only_near_the_kill() {
        let (tracker, mut random) = (NodeTracker::new(2, 0), Random::from_seed(1));
        let attempt = tracker.choose(&mut random).unwrap();
        assert_eq!(tracker.forwarded_node_state(attempt, 1), NodeState::Alive, "no node was killed");
        tracker.mark_killed(1);
        let killed_ms = tracker.nodes()[1].killed_ms.unwrap();
        let node_state = |at_ms| tracker.forwarded_node_state(Attempt { at_ms, ..attempt }, 1);
        assert_eq!(node_state(0), NodeState::Killed, "sent before the kill");
        assert_eq!(node_state(killed_ms + 2_000), NodeState::Killed, "within the detection window");
        assert_eq!(node_state(killed_ms + 2_001), NodeState::Alive, "after the detection window");
        assert_eq!(tracker.forwarded_node_state(attempt, 0), NodeState::Alive, "a node that was not killed");
        assert_eq!(tracker.forwarded_node_state(attempt, 7), NodeState::Alive, "an unknown node");
        tracker.nodes()[1].restarted_ms = Some(50);
        assert_eq!(node_state(49), NodeState::Killed);
        assert_eq!(node_state(50), NodeState::Alive, "sent after the restart");
    }

    #[test]
    fn forwarded_request_is_excused_only_across_a_recent_partition() {
        let (tracker, mut random) = (NodeTracker::new(3, 0), Random::from_seed(1));
        let attempt = Attempt { node: 0, ..tracker.choose(&mut random).unwrap() };
        assert_eq!(tracker.forwarded_node_state(attempt, 2), NodeState::Alive);
        tracker.mark_cut_off(&[0, 1]);
        assert_eq!(
            (tracker.forwarded_node_state(attempt, 2), tracker.forwarded_node_state(attempt, 1)),
            (NodeState::Killed, NodeState::Alive)
        );
        let late = Attempt { at_ms: tracker.now_ms() + DETECTION_WINDOW_MS + 1_000, ..attempt };
        assert_eq!(tracker.forwarded_node_state(late, 2), NodeState::Alive, "after the detection window");
    }

    #[test]
    fn node_names_are_numbered_from_one() {
        assert_eq!((node_of("node1"), node_of("node12")), (Some(0), Some(11)));
        assert_eq!((node_of("node0"), node_of("n1"), node_of("")), (None, None, None));
    }
}
