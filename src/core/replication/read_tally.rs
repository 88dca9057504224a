//! Merges the responses to a read and finds the replicas that need read repair.

use super::{KnownState, ReadReply};
use bytes::Bytes;
use dunlin_model::base::{HybridTime, NodeId, NodeMap};
use dunlin_model::causal::{Content, Filled, Outline, Version, WriteMode};
use std::sync::Arc;

/// Counts and merges the responses to one read.
#[derive(Debug, Clone)]
pub struct ReadTally {
    required: usize,
    /// The coordinator's state when it sent the requests. A `Same` response refers to exactly this state
    /// (unchanged-response rule).
    own: Option<Filled>,
    own_live_hash: u64,
    merged: Filled,
    /// The live hash of each counted response.
    responses: NodeMap<u64>,
}

impl ReadTally {
    /// Creates a tally that needs `required` responses.
    pub fn new(required: usize) -> Self {
        Self { required, own: None, own_live_hash: 0, merged: Filled::default(), responses: NodeMap::default() }
    }

    /// Counts the coordinator's own state as a response.
    pub fn count_own(&mut self, node: NodeId, state: Filled) {
        self.own = Some(state.clone());
        self.own_live_hash = state.live_hash();
        self.count(node, self.own_live_hash, state);
    }

    /// Returns the hashes of the coordinator's state, which let replicas respond with `Same`.
    pub fn known(&self) -> Option<KnownState> {
        let own = self.own.as_ref()?;
        Some(KnownState { live_hash: self.own_live_hash, context_hash: own.context.hash64() })
    }

    /// Adds a replica's response. Returns false if it does not count: the replica is bootstrapping or failed, or it
    /// responded with `Same` although the coordinator sent no state.
    pub fn add_response(&mut self, node: NodeId, reply: ReadReply) -> bool {
        match (reply, &self.own) {
            // The merged state includes the coordinator's already.
            (ReadReply::Same, Some(_)) => self.responses.insert(node, self.own_live_hash),
            (ReadReply::SameVersions { context }, Some(own)) => {
                let state = Filled { versions: own.versions.clone(), context };
                self.count(node, self.own_live_hash, state);
            }
            (ReadReply::State(state), _) => self.count(node, state.live_hash(), state),
            (ReadReply::Outline(outline), _) => self.count(node, outline.live_hash(), without_values(outline)),
            (ReadReply::Same | ReadReply::SameVersions { .. }, None) | (ReadReply::NotReady | ReadReply::Failed, _) => {
                return false;
            }
        }
        true
    }

    /// Returns whether the quorum has been reached.
    pub fn is_enough(&self) -> bool {
        self.responses.len() >= self.required
    }

    /// Returns the quorum size.
    pub fn required(&self) -> usize {
        self.required
    }

    /// Returns the number of counted responses.
    pub fn responses(&self) -> usize {
        self.responses.len()
    }

    /// Returns whether a response from `node` has been counted.
    pub fn has(&self, node: NodeId) -> bool {
        self.responses.contains_key(&node)
    }

    /// Returns the hash of the live dots in the response of `node`.
    pub fn live_hash_of(&self, node: NodeId) -> Option<u64> {
        self.responses.get(&node).copied()
    }

    /// Returns the state merged so far.
    pub fn merged(&self) -> &Filled {
        &self.merged
    }

    /// Returns the nodes whose live versions differ from the merged ones. Read repair sends them the merged state.
    pub fn stale_nodes(&self) -> Vec<NodeId> {
        let whole = self.merged.live_hash();
        self.responses.iter().filter(|(_, live)| **live != whole).map(|(node, _)| *node).collect()
    }

    fn count(&mut self, node: NodeId, live_hash: u64, state: Filled) {
        self.merged = if self.responses.is_empty() { state } else { std::mem::take(&mut self.merged).merge(&state) };
        self.responses.insert(node, live_hash);
    }
}

/// Converts an outline to a state with empty values. The result must never be stored or returned to a client.
fn without_values(outline: Outline) -> Filled {
    let nothing = Arc::new(Content {
        value: Bytes::new(),
        content_type: String::new(),
        metadata: Vec::new(),
        written_at: HybridTime::default(),
        expires_at: None,
        // A write that spares the version must assume that it can win a race.
        mode: WriteMode::Plain,
        chunks: None,
    });
    let versions = outline.versions.iter().map(|v| Version { dot: v.dot, content: Arc::clone(&nothing) }).collect();
    Filled { versions, context: outline.context }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::{Actor, Dot};

    fn state(live: &[u64], seen: &[u64]) -> Filled {
        let dot = |counter: &u64| Dot { actor: Actor(1), counter: *counter };
        let outline = Outline {
            versions: live.iter().map(|c| Version { dot: dot(c), content: () }).collect(),
            context: seen.iter().map(dot).collect(),
        };
        without_values(outline)
    }

    #[test]
    fn same_response_counts_as_the_coordinator_state() {
        let mut tally = ReadTally::new(2);
        tally.count_own(NodeId(1), state(&[2], &[1, 2]));
        assert!(!tally.is_enough());
        assert!(tally.add_response(NodeId(2), ReadReply::Same));
        assert!(tally.is_enough() && tally.stale_nodes().is_empty());
        assert_eq!(tally.merged(), &state(&[2], &[1, 2]));
    }

    #[test]
    fn context_without_versions_supersedes_other_responses() {
        let mut tally = ReadTally::new(2);
        tally.count_own(NodeId(1), state(&[1], &[1]));
        tally.add_response(NodeId(2), ReadReply::State(state(&[], &[1, 2])));
        assert!(tally.merged().versions.is_empty());
        assert_eq!(tally.stale_nodes(), [NodeId(1)]);
    }

    #[test]
    fn bootstrapping_and_failed_replicas_do_not_count() {
        let mut tally = ReadTally::new(1);
        assert!(!tally.add_response(NodeId(1), ReadReply::NotReady));
        assert!(!tally.add_response(NodeId(2), ReadReply::Failed));
        assert!(
            !tally.add_response(NodeId(3), ReadReply::Same),
            "`Same` must not count if the coordinator has no state"
        );
        assert!(!tally.is_enough());
    }
}
