//! Tracks which nodes are up and when the last fault was, so that clients can pick a node and classify results.

use super::outcome::{NodeState, Observed, Outcome, classify};
use super::tally::{Tally, cause_of};
use dunlin_client::{ClientError, Response};
use dunlin_model::base::Random;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

/// The state of all nodes, shared by the scenario and the clients.
#[derive(Debug)]
pub(crate) struct NodeTracker {
    started: Instant,
    names: Vec<String>,
    nodes: Mutex<Vec<NodeRecord>>,
    /// When the scenario last started or ended a fault.
    last_fault_ms: Mutex<Option<u64>>,
    tally: Mutex<Tally>,
}

#[derive(Debug, Clone, Copy)]
struct NodeRecord {
    up: bool,
    kills: u32,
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

impl NodeTracker {
    /// Creates a tracker for `nodes` running nodes and `more` nodes that join later. The run time starts now.
    pub(crate) fn new(nodes: usize, more: usize) -> NodeTracker {
        NodeTracker::named((1..=nodes + more).map(|number| format!("node{number}")).collect(), nodes)
    }

    /// Creates a tracker for the nodes in `names`, of which the first `up` are running.
    pub(crate) fn named(names: Vec<String>, up: usize) -> NodeTracker {
        let record = NodeRecord { up: true, kills: 0, stopping: false };
        let mut records = vec![record; up];
        records.resize(names.len(), NodeRecord { up: false, ..record });
        NodeTracker {
            started: Instant::now(),
            names,
            nodes: Mutex::new(records),
            last_fault_ms: Mutex::default(),
            tally: Mutex::default(),
        }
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

    /// Classifies the result of a write and adds it to the tally.
    pub(crate) fn finish_write(&self, attempt: Attempt, result: &Result<Response, ClientError>) -> Outcome {
        self.tallied("write", classify(Observed::of(result), self.node_state(attempt)), result)
    }

    /// Classifies the result of a read and adds it to the tally.
    pub(crate) fn finish_read(&self, attempt: Attempt, result: &Result<Response, ClientError>) -> Outcome {
        let outcome = match Observed::of(result) {
            Observed::Status(200 | 404 | 409) => Outcome::Acknowledged,
            seen => classify(seen, self.node_state(attempt)),
        };
        self.tallied("read", outcome, result)
    }

    fn tallied(&self, operation: &str, outcome: Outcome, result: &Result<Response, ClientError>) -> Outcome {
        match outcome {
            Outcome::Acknowledged => lock(&self.tally).count(None),
            Outcome::Failed(class, _) if class.is_excused() => {}
            Outcome::Failed(..) => lock(&self.tally).count(Some(format!("{operation}: {}", cause_of(result)))),
        }
        outcome
    }

    /// Returns the tally of the requests to running nodes so far.
    pub(crate) fn tally(&self) -> Tally {
        lock(&self.tally).clone()
    }

    /// Records that a fault starts or ends.
    pub(crate) fn mark_fault(&self) {
        *lock(&self.last_fault_ms) = Some(self.now_ms());
    }

    /// Returns the milliseconds from the last fault, or else from the start of the run, until the request was sent.
    pub(crate) fn since_fault_ms(&self, attempt: Attempt) -> u64 {
        attempt.at_ms.saturating_sub(lock(&self.last_fault_ms).unwrap_or(0))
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

    /// Returns the nodes that are up.
    pub(crate) fn up(&self) -> Vec<usize> {
        let nodes = self.nodes();
        (0..nodes.len()).filter(|node| nodes[*node].up).collect()
    }

    /// Records that a node is being killed. Clients stop choosing it.
    pub(crate) fn mark_killed(&self, node: usize) {
        let record = &mut self.nodes()[node];
        *record = NodeRecord { up: false, kills: record.kills + 1, stopping: false };
    }

    /// Records that a node is receiving SIGTERM. Clients keep choosing it, as real clients would.
    pub(crate) fn mark_stopping(&self, node: usize) {
        self.nodes()[node].stopping = true;
    }

    /// Records that a node is ready again.
    pub(crate) fn mark_ready(&self, node: usize) {
        let record = &mut self.nodes()[node];
        record.up = true;
        record.stopping = false;
    }

    fn nodes(&self) -> MutexGuard<'_, Vec<NodeRecord>> {
        lock(&self.nodes)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics while holding this lock")
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_client::StatusCode;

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
    fn write_forwarded_to_killed_node_counts_as_failure_of_running_node() {
        let response = |status, body: &'static str| {
            let status = StatusCode::from_u16(status).unwrap();
            Ok(Response { status, headers: Default::default(), body: body.into() })
        };
        let tracker = NodeTracker::new(2, 0);
        let [running, killed] = [0, 1].map(|node| Attempt { node, at_ms: 0, kills: 0 });
        tracker.mark_killed(1);
        tracker.finish_write(running, &response(504, r#"{"code":"outcome_unknown","coordinator":"node2"}"#));
        tracker.finish_read(running, &response(404, ""));
        tracker.finish_write(killed, &Err(ClientError::Url("node2".into())));
        assert_eq!(
            tracker.tally().to_string(),
            "1 of 2 requests to running nodes failed (50.0000 %) [1 x write: 504 outcome_unknown, forwarded to node2]"
        );
    }

    #[test]
    fn request_is_timed_from_last_fault_or_from_start() {
        let tracker = NodeTracker::new(1, 0);
        let since = |at_ms| tracker.since_fault_ms(Attempt { node: 0, at_ms, kills: 0 });
        assert_eq!(since(30_000), 30_000);
        *lock(&tracker.last_fault_ms) = Some(1_000);
        assert_eq!((since(900), since(1_700)), (0, 700));
    }
}
