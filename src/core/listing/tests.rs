//! Tests of listings against a node whose nearest replica lags. Keys that start with `s` are strong.

use super::*;
use crate::replication::{
    Command, Failure, InteractiveOperation, KeyView, ListCommand, NewContent, Options, Outcome, Quorum, ReadResult,
    StrongCommand, StrongOperation, StrongOutcome, TransactionId,
};
use bytes::Bytes;
use dunlin_model::base::{HybridTime, Key, KeyPrefix, NodeId, WallTime};
use dunlin_model::causal::{Actor, Dot, DotSet, Filled, TokenSecret, Version, entry_hash};
use dunlin_model::filter::Filter;
use dunlin_model::policy::Namespace;
use dunlin_store::{KeyPage, PageEnd};
use futures_util::FutureExt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

type States = BTreeMap<Key, Filled>;

#[derive(Default)]
struct FakeNode {
    majority: States,
    nearest: States,
    local_majority: States,
    /// Committed writes that are only in a register.
    pending: States,
    own_writes: States,
    /// The results of reads within the transaction.
    unexpired: States,
    /// The request that fails.
    failing: &'static str,
    requests: Mutex<Vec<String>>,
}

/// Each number is the value, its revision and its expiry time.
fn states(entries: &[(&str, u64)]) -> States {
    let mut states = States::new();
    for &(key, number) in entries {
        let new = NewContent { value: number.to_string().into(), expiry: Some(number).into(), ..NewContent::default() };
        let content = new.stamp(HybridTime::default(), WallTime(0), None).into();
        let dot = Dot { actor: if key.starts_with('s') { Actor::STRONG } else { Actor(1) }, counter: number };
        states.insert(
            Key::new(key).unwrap(),
            Filled { versions: vec![Version { dot, content }].into(), context: dot.into() },
        );
    }
    states
}

fn read(state: Option<&Filled>) -> Outcome {
    let state = state.cloned().unwrap_or(Filled { versions: Default::default(), context: DotSet::EMPTY });
    Outcome::Read(ReadResult { state, responses: 2, replicas: 3, hinted: 0 })
}

impl FakeNode {
    fn states_at(&self, r: Quorum) -> &States {
        match r {
            Quorum::Count(1) => &self.nearest,
            Quorum::LocalMajority => &self.local_majority,
            _ => &self.majority,
        }
    }

    fn respond(&self, request: String, state: Option<&Filled>) -> Outcome {
        let outcome = if request == self.failing { Outcome::Failed(Failure::NotReady) } else { read(state) };
        self.requests.lock().unwrap().push(request);
        outcome
    }

    fn has_received(&self, request: &str) -> bool {
        self.requests.lock().unwrap().iter().any(|received| received == request)
    }

    /// Returns the next items as `key=value`.
    fn page(&self, pager: &mut Pager, limit: usize) -> Result<Vec<String>, ListingError> {
        let page = pager.next_page(self, limit).now_or_never().unwrap()?;
        let text = |item: ListItem| format!("{}={}", item.key, item.values.unwrap().siblings[0].dot.counter);
        Ok(page.items.into_iter().map(text).collect())
    }
}

impl ListingIo for FakeNode {
    async fn list(&self, ListCommand { query, options }: ListCommand) -> Outcome {
        let quorum = self.states_at(options.r);
        let all: BTreeSet<Key> = quorum.keys().chain(self.nearest.keys()).cloned().collect();
        let keys: Vec<Key> = all.into_iter().filter(|key| key.as_bytes() >= query.start()).take(query.limit).collect();
        let reach = keys.get(query.limit - 1).cloned().map_or(PageEnd::End, PageEnd::Through);
        let entry_hashes = quorum.iter().map(|(key, state)| entry_hash(key, &state.versions)).collect();
        Outcome::Listed(KeyPage { keys, reach, entry_hashes })
    }

    async fn execute(&self, Command { key, options, .. }: Command) -> Outcome {
        let stored = if self.is_strong(&key) { &self.majority } else { self.states_at(options.r) };
        self.respond(format!("read {key}"), self.pending.get(&key).or(stored.get(&key)))
    }

    async fn execute_strong(&self, command: StrongCommand) -> Outcome {
        let StrongOperation::Continue(request) = command.operation else { panic!("{command:?}") };
        if let InteractiveOperation::Key(key, _) = request.operation {
            return self.respond(format!("validate {key}"), self.unexpired.get(&key));
        }
        let writes = self.own_writes.iter().map(|(key, state)| (key.clone(), read(Some(state))));
        Outcome::Strong(StrongOutcome::Writes(writes.collect()))
    }

    async fn try_get_all(&self, keys: &[Key], _: Options) -> Vec<Option<Filled>> {
        keys.iter().map(|key| self.nearest.get(key).cloned()).collect()
    }

    async fn await_switch(&self, _: &[KeyPrefix], timeout_ms: u64) -> Result<u64, Failure> {
        Ok(timeout_ms)
    }

    async fn unstored_keys(&self, _: &Bytes, _: u64) -> Result<Vec<Key>, Outcome> {
        self.requests.lock().unwrap().push("unstored".into());
        Ok(self.pending.keys().cloned().collect())
    }

    async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
    ) -> Result<T, ListingError> {
        Ok(work(&|| false))
    }

    fn view_of(&self, _: &Key, state: Filled) -> KeyView {
        KeyView::new(state, WallTime(0), &Namespace::default())
    }

    fn strong_prefixes(&self) -> Vec<KeyPrefix> {
        vec![KeyPrefix::new("s")]
    }

    fn is_strong(&self, key: &Key) -> bool {
        key.as_bytes().starts_with(b"s")
    }

    fn replicas(&self) -> usize {
        3
    }

    fn is_page_due(&self) -> bool {
        false
    }
}

fn pager(mode: ListingMode, r: Quorum, value: Option<&'static str>) -> Pager {
    let filter = value.map(|value| Filter { value: Some(value.into()), conditions: Vec::new() }.into());
    let format = ItemFormat::Values(TokenSecret::new([1; 32]));
    Pager::new(KeyRange::new("".into(), "".into()), filter, format, mode, Options { r, ..Options::default() })
}

fn committed() -> Pager {
    pager(ListingMode::Committed, Quorum::Majority, None)
}

fn in_transaction() -> Pager {
    let id = TransactionId { node: NodeId(1), process: 1, number: 1 };
    pager(ListingMode::Transaction { id, user: String::new() }, Quorum::Majority, None)
}

#[test]
fn copy_of_one_replica_is_used_only_if_a_quorum_has_it() {
    let nearest = states(&[("a", 1), ("b", 2), ("deleted", 3)]);
    let node = FakeNode { majority: states(&[("a", 1), ("b", 4)]), nearest, ..FakeNode::default() };
    assert_eq!(node.page(&mut committed(), 9).unwrap(), ["a=1", "b=4"]);
    assert!(!node.has_received("read a"));
}

#[test]
fn unstored_keys_are_listed_once_a_page_reaches_a_strong_prefix() {
    let majority = states(&[("a", 1), ("b", 2), ("z", 3)]);
    let node = FakeNode { majority, pending: states(&[("s1", 4)]), ..FakeNode::default() };
    let mut pager = committed();
    assert_eq!(node.page(&mut pager, 1).unwrap(), ["a=1"]);
    assert!(!node.has_received("unstored"));
    assert_eq!(node.page(&mut pager, 2).unwrap(), ["b=2", "s1=4"]);
    assert_eq!(node.page(&mut pager, 2).unwrap(), ["z=3"]);
}

#[test]
fn strong_keys_are_listed_from_a_majority_unless_the_client_requests_one_replica() {
    let node = FakeNode { majority: states(&[("s1", 1)]), ..FakeNode::default() };
    let one = Quorum::Count(1);
    assert_eq!(node.page(&mut pager(ListingMode::of_quorum(None), one, None), 9).unwrap(), ["s1=1"]);
    assert!(node.page(&mut pager(ListingMode::of_quorum(Some(one)), one, None), 9).unwrap().is_empty());
}

#[test]
fn local_quorum_lists_local_writes_beside_strong_keys() {
    let local_majority = states(&[("a", 1), ("z", 2)]);
    let node = FakeNode { majority: states(&[("s1", 3)]), local_majority, ..FakeNode::default() };
    let mut pager = pager(ListingMode::Committed, Quorum::LocalMajority, None);
    assert_eq!(node.page(&mut pager, 9).unwrap(), ["a=1", "s1=3", "z=2"]);
}

#[test]
fn query_omits_a_candidate_whose_current_value_does_not_match() {
    let node = FakeNode { majority: states(&[("a", 2), ("b", 1)]), ..FakeNode::default() };
    assert_eq!(node.page(&mut pager(ListingMode::Committed, Quorum::Majority, Some("1")), 9).unwrap(), ["b=1"]);
}

#[test]
fn transaction_lists_its_own_writes() {
    let own_writes = states(&[("s1", 2), ("s2", 3)]);
    let stored = states(&[("s1", 1)]);
    let node = FakeNode {
        majority: stored.clone(),
        nearest: stored,
        unexpired: own_writes.clone(),
        own_writes,
        ..FakeNode::default()
    };
    assert_eq!(node.page(&mut in_transaction(), 9).unwrap(), ["s1=2", "s2=3"]);
}

#[test]
fn transaction_reads_the_listed_key_that_expires_first() {
    let majority = states(&[("s1", 30), ("s2", 10), ("s3", 20)]);
    let node = FakeNode { majority, unexpired: states(&[("s1", 30), ("s3", 20)]), ..FakeNode::default() };
    assert_eq!(node.page(&mut in_transaction(), 9).unwrap(), ["s1=30", "s3=20"]);
    assert!(node.has_received("validate s3") && !node.has_received("validate s1"));
}

#[test]
fn retry_of_a_failed_page_skips_no_key() {
    for failing in ["read s2", "validate s1"] {
        let majority = states(&[("s1", 1), ("s2", 2)]);
        let mut node = FakeNode { unexpired: majority.clone(), majority, failing, ..FakeNode::default() };
        let mut pager = in_transaction();
        assert_eq!(node.page(&mut pager, 2), Err(ListingError::Failed(Failure::NotReady)));
        node.failing = "";
        assert_eq!(node.page(&mut pager, 2).unwrap(), ["s1=1", "s2=2"]);
    }
}
