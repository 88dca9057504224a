//! Tests of listings against a node whose nearest replica lags. Keys that start with `s` are strong, and `sp/` has
//! partition keys.

use super::*;
use crate::client::NodeClient;
use crate::control::{LiveLayouts, View};
use crate::replication::{
    ClientRequest, Command, Failure, Hold, InteractiveOperation, ListCommand, NewContent, Options, Outcome, Quorum,
    ReadResult, SnapshotOperation, StrongCommand, StrongOperation, StrongOutcome, TransactionId,
};
use bytes::Bytes;
use dunlin_model::base::{ClusterId, Direction, HybridTime, Key, KeyPrefix, NodeId, Now, Random, WallTime};
use dunlin_model::causal::{Actor, Dot, DotSet, Filled, TokenSecret, Version};
use dunlin_model::filter::{Filter, order_term};
use dunlin_model::policy::Namespaces;
use dunlin_model::ring::{CounterKeys, Layout, LayoutNode, PartitionId, PartitionKeys, PartitionRule, Partitioning};
use dunlin_store::{Candidate, FieldOrder, KeyCopy, KeyPage, KeyQuery, PageEnd};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex};

type States = BTreeMap<Key, Filled>;

#[derive(Default, Clone)]
struct FakeNode {
    majority: States,
    nearest: States,
    local_majority: States,
    /// Replaces `majority` after the first page of candidates.
    later: Option<States>,
    /// Committed writes that are only in a register.
    pending: States,
    /// The keys that a hold reports as locked, with the result of each successive read.
    locked: Vec<States>,
    own_writes: States,
    /// The results of reads within the transaction.
    unexpired: States,
    /// The request that fails.
    failing: &'static str,
    is_due: bool,
    /// The keys that the proposer finds to have expired.
    expired: States,
    /// The counters as two replicas have them until the listing has waited this many times. Each has one write of its own.
    partial_sums: Option<([States; 2], usize)>,
    requests: Arc<Mutex<Vec<String>>>,
}

/// Each number is the value, its revision and its expiry time.
fn states(entries: &[(&str, u64)]) -> States {
    let mut states = States::new();
    for &(key, number) in entries {
        let new = NewContent { value: number.to_string().into(), expiry: Some(number).into(), ..NewContent::default() };
        let content = new.stamp(HybridTime::default(), WallTime(0), None).into();
        let dot = Dot { actor: if key.starts_with('s') { Actor::STRONG } else { Actor(1) }, counter: number };
        states.insert(
            VIEW.layout().place(Key::new(key).unwrap()),
            Filled { versions: vec![Version { dot, content }].into(), context: dot.into() },
        );
    }
    states
}

fn read(state: Option<&Filled>) -> Outcome {
    let state = state.cloned().unwrap_or(Filled { versions: Default::default(), context: DotSet::EMPTY });
    Outcome::Read(ReadResult { state, responses: 2, replicas: 3, hinted: 0 })
}

fn revisions(states: &States) -> DotSet {
    states.values().flat_map(|state| state.context.dots()).collect()
}

impl FakeNode {
    fn states_at(&self, r: Quorum) -> &States {
        match r {
            Quorum::Count(1) => &self.nearest,
            Quorum::LocalMajority => &self.local_majority,
            _ => self.later.as_ref().filter(|_| self.has_received("list")).unwrap_or(&self.majority),
        }
    }

    fn respond(&self, request: String, state: Option<&Filled>) -> Outcome {
        let outcome = if request == self.failing { Outcome::Failed(Failure::NotReady) } else { read(state) };
        self.requests.lock().unwrap().push(request);
        outcome
    }

    fn context(&self) -> PageContext<'_, FakeNode> {
        static NAMESPACES: LazyLock<Namespaces> = LazyLock::new(Namespaces::default);
        PageContext::new(self, self, TokenSecret::new([1; 32]), &NAMESPACES)
    }

    fn has_received(&self, request: &str) -> bool {
        self.requests.lock().unwrap().iter().any(|received| received == request)
    }

    fn count(&self, pager: &mut Pager, limit: usize) -> Result<(usize, Option<Bytes>), ListingError> {
        pager.count(&self.context(), limit).now_or_never().unwrap().map(|(count, page)| (count, page.next))
    }

    /// Returns the next items as `key=value`.
    fn page(&self, pager: &mut Pager, limit: usize) -> Result<Vec<String>, ListingError> {
        let page = pager.next_page(&self.context(), limit).now_or_never().unwrap()?;
        let text = |item: ListItem| format!("{}={}", item.key, item.values.unwrap().siblings[0].dot.counter);
        Ok(page.items.into_iter().map(text).collect())
    }
}

impl FakeNode {
    fn list(&self, ListCommand { query, options }: ListCommand) -> Outcome {
        let quorum = self.states_at(options.r);
        let mut replicas = [quorum, &self.nearest];
        let mut clocks = Vec::new();
        if let Some((partial, waits)) = &self.partial_sums {
            let has_caught_up = self.requests.lock().unwrap().iter().filter(|sent| *sent == "sleep").count() >= *waits;
            let dots = |counters: &[u64]| counters.iter().map(|&counter| Dot { actor: Actor(1), counter }).collect();
            clocks =
                vec![(PartitionId(0), dots(if has_caught_up { &[1, 2] } else { &[1] })), (PartitionId(0), dots(&[2]))];
            replicas = [if has_caught_up { quorum } else { &partial[0] }, &partial[1]];
        }
        let mut candidates = Vec::new();
        for (key, state) in replicas.into_iter().flatten() {
            for version in &state.versions {
                let term = query.order.as_ref().and_then(|order| order_term(&order.field, &version.content.value));
                candidates.push(Candidate { term: term.unwrap_or_default(), key: key.clone() });
            }
        }
        self.requests.lock().unwrap().push("list".into());
        let agreed = self.nearest.clone().into_iter().filter(|(key, state)| quorum.get(key) == Some(state));
        let copies = agreed.map(|(key, state)| KeyCopy { key, state, omitted_bytes: 0 }).collect();
        Outcome::Listed(Box::new(KeyPage {
            copies,
            clocks,
            revisions: revisions(quorum),
            ..KeyPage::select(&query, candidates, PageEnd::End)
        }))
    }

    fn execute(&self, Command { key, options, .. }: Command) -> Outcome {
        let request = format!("read {key}");
        let earlier_reads = self.requests.lock().unwrap().iter().filter(|received| **received == request).count();
        if let Some(state) = self.locked.get(earlier_reads).and_then(|states| states.get(&key)) {
            return self.respond(request, Some(state));
        }
        let stored = if key.as_bytes().starts_with(b"s") { &self.majority } else { self.states_at(options.r) };
        self.respond(request, self.pending.get(&key).or(stored.get(&key)))
    }

    fn execute_strong(&self, command: StrongCommand) -> Outcome {
        if let StrongOperation::ListUnstored { .. } | StrongOperation::SummarizeUnstored { .. } = command.operation {
            self.requests.lock().unwrap().push("unstored".into());
            return Outcome::Strong(StrongOutcome::Keys(self.pending.keys().cloned().collect()));
        }
        if let StrongOperation::Snapshot(_, operation) = command.operation {
            let states = self.pending.iter().map(|(key, state)| (key.clone(), read(Some(state)))).collect();
            let hold = Hold { id: 1, stored: revisions(&self.majority), states, unstored: Vec::new() };
            return Outcome::Strong(match operation {
                SnapshotOperation::Validate(stored) => StrongOutcome::IsSnapshot(
                    stored == hold.stored && self.pending.is_empty() && self.locked.is_empty(),
                ),
                SnapshotOperation::Hold(_) => {
                    let locked = self.locked.first().into_iter().flat_map(States::keys);
                    StrongOutcome::Held(hold.into(), locked.cloned().collect())
                }
                SnapshotOperation::EndHold(_) => StrongOutcome::IsSnapshot(self.failing != "hold"),
                SnapshotOperation::Expire(key, _) => StrongOutcome::IsSnapshot(!self.expired.contains_key(&key)),
            });
        }
        let StrongOperation::Continue(request) = command.operation else { panic!("{command:?}") };
        if let InteractiveOperation::Key(key, _) = request.operation {
            return self.respond(format!("validate {key}"), self.unexpired.get(&key));
        }
        let writes = self.own_writes.iter().map(|(key, state)| (key.clone(), read(Some(state))));
        Outcome::Strong(StrongOutcome::Writes(writes.collect()))
    }
}

impl NodeClient for FakeNode {
    async fn submit(&self, request: ClientRequest) -> Outcome {
        match request {
            ClientRequest::Command(command) => self.execute(command.into_command()),
            ClientRequest::List(command) => self.list(*command),
            ClientRequest::Strong(command) => self.execute_strong(*command),
            ClientRequest::Changes(command) => panic!("{command:?}"),
        }
    }

    async fn sleep(&self, _: std::time::Duration) {
        self.requests.lock().unwrap().push("sleep".into());
    }

    fn now(&self) -> Now {
        Now::default()
    }

    fn random(&self) -> u64 {
        0
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&VIEW)
    }
}

static VIEW: LazyLock<Arc<View>> = LazyLock::new(|| {
    let nodes = (1..=3).map(LayoutNode::numbered).collect();
    let mut layout = Layout::first(ClusterId(1), Partitioning::new(16).unwrap(), 3, nodes).unwrap();
    layout.strong.prefixes = vec![KeyPrefix::new("s")];
    layout.counters = CounterKeys::new(vec![KeyPrefix::new("n")]);
    layout.partition_keys = PartitionKeys::new(vec![PartitionRule { prefix: KeyPrefix::new("sp/"), segments: 1 }]);
    View::new(NodeId(1), &LiveLayouts::single(layout.into()).into()).into()
});

impl PageBudget for FakeNode {
    fn run(&self, work: Work) -> BoxFuture<'_, Result<(), ListingError>> {
        work(&|| false);
        Box::pin(async { Ok(()) })
    }

    fn is_due(&self) -> bool {
        self.is_due
    }
}

fn pager(mode: ListingMode, r: Quorum, value: Option<&'static str>) -> Pager {
    let filter = value.map(|value| Filter { value: Some(value.into()), conditions: Vec::new() }.into());
    let detail = ListDetail::Values;
    Pager::new(KeyQuery { filter, ..KeyQuery::default() }, detail, mode, Options { r, ..Options::default() })
}

fn committed() -> Pager {
    pager(ListingMode::Committed, Quorum::Majority, None)
}

fn transaction() -> ListingMode {
    ListingMode::Transaction { id: TransactionId { node: NodeId(1), process: 1, number: 1 }, user: String::new() }
}

fn in_transaction() -> Pager {
    pager(transaction(), Quorum::Majority, None)
}

#[test]
fn only_keys_without_an_agreed_copy_are_read() {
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

fn ordered() -> Option<FieldOrder> {
    Some(FieldOrder { field: String::new().try_into().unwrap(), resume: Bytes::new() })
}

fn folders() -> KeyQuery {
    KeyQuery { delimiter: "/".into(), ..KeyQuery::default() }
}

fn random_name(random: &mut Random, length: u64) -> String {
    (0..length).map(|_| *random.pick(&['/', 'a', 's', 'z']).unwrap()).collect()
}

/// Versions with the counter 9 have expired.
fn random_states(random: &mut Random, prefix: &str, count: u64) -> States {
    let mut all = States::new();
    for _ in 0..count {
        let length = 1 + random.below(3);
        let mut one = states(&[(&(prefix.to_owned() + &random_name(random, length)), 1 + random.below(4))]);
        if random.chance(0.2) {
            let version = &mut one.values_mut().next().unwrap().versions[0];
            version.dot.counter = 9;
            Arc::make_mut(&mut version.content).expires_at = Some(WallTime(0));
        }
        all.extend(one);
    }
    all
}

/// Returns the keys and folders of a whole listing of `visible`.
fn expected(visible: &States, query: &KeyQuery) -> Vec<String> {
    let mut rows = Vec::new();
    for (key, state) in visible {
        let (mut name, number) = (key.to_string(), state.versions[0].dot.counter);
        let is_in_range = name.as_bytes().starts_with(&query.prefix)
            && query.from <= name
            && (query.end.is_empty() || query.end > name);
        if !is_in_range || number == 9 || (query.filter.is_some() && number != 1) {
            continue;
        }
        if let Some(offset) = name[query.prefix.len()..].find('/').filter(|_| !query.delimiter.is_empty()) {
            name.truncate(query.prefix.len() + offset + 1);
        }
        rows.push((query.order.as_ref().map(|_| number), name));
    }
    rows.sort();
    rows.dedup();
    if query.direction == Direction::Descending {
        rows.reverse();
    }
    rows.into_iter().map(|(_, name)| name).collect()
}

#[test]
fn pages_and_counts_equal_a_sorted_map_despite_stale_expired_and_unstored_keys() {
    for seed in 0..400 {
        let random = &mut Random::from_seed(seed);
        let mut node = FakeNode {
            majority: random_states(random, "", 30),
            nearest: random_states(random, "", 30),
            pending: random_states(random, "s", 4),
            own_writes: random_states(random, "s", 4 * (seed % 2)),
            is_due: random.chance(0.3),
            ..FakeNode::default()
        };
        node.unexpired =
            [&node.majority, &node.pending, &node.own_writes].into_iter().flat_map(States::clone).collect();
        let mode = if node.own_writes.is_empty() { ListingMode::Committed } else { transaction() };
        let kinds = [KeyQuery::default(), folders(), KeyQuery { order: ordered(), ..KeyQuery::default() }];
        let mut query = random.pick(&kinds).unwrap().clone();
        for (bound, length) in [(&mut query.prefix, 1), (&mut query.from, 2), (&mut query.end, 3)] {
            if random.chance(0.3) {
                *bound = random_name(random, length).into();
            }
        }
        query.direction = *random.pick(&[Direction::Ascending, Direction::Descending]).unwrap();
        query.filter = random.chance(0.3).then(|| Filter { value: Some("1".into()), conditions: Vec::new() }.into());
        let expected = expected(&node.unexpired, &query);
        let mut listed = Vec::new();
        loop {
            let limit = 1 + random.below(8) as usize;
            let pager = || Pager::new(query.clone(), ListDetail::Summary, mode.clone(), Options::default());
            if !node.is_due && listed.is_empty() {
                assert_eq!(node.count(&mut pager(), usize::MAX), Ok((expected.len(), None)));
            }
            let page = pager().next_page(&node.context(), limit).now_or_never().unwrap().unwrap();
            let mut names: Vec<String> = page.items.iter().map(|item| item.key.to_string()).collect();
            for folder in &page.folders {
                let index = names.partition_point(|name| query.direction.compare(name.as_bytes(), folder).is_lt());
                names.insert(index, folder.escape_ascii().to_string());
            }
            assert!(
                names.len() == limit || (names.len() < limit && (node.is_due || page.next.is_none())),
                "seed {seed}"
            );
            listed.extend(names);
            let Some(next) = page.next else { break };
            query.resume_at(next);
        }
        assert_eq!(listed, expected, "seed {seed}");
    }
}

#[test]
fn key_whose_field_changes_after_it_is_listed_moves_within_the_page() {
    let majority = states(&[("s1", 2), ("s2", 3), ("s3", 4)]);
    let node = FakeNode { majority, pending: states(&[("s2", 1)]), ..FakeNode::default() };
    let query = KeyQuery { order: ordered(), ..KeyQuery::default() };
    let mut pager = Pager::new(query, committed().detail(), ListingMode::BestEffort, Options::default());
    assert_eq!(node.page(&mut pager, 2).unwrap(), ["s2=1", "s1=2"]);
}

#[test]
fn key_that_passes_the_end_of_the_first_candidates_is_in_the_page() {
    let node = FakeNode {
        nearest: states(&[("a", 4)]),
        majority: states(&[("a", 3), ("b", 5), ("c", 9)]),
        later: Some(states(&[("a", 3), ("b", 2), ("c", 9)])),
        ..FakeNode::default()
    };
    let query = KeyQuery { order: ordered(), ..KeyQuery::default() };
    let mut pager = Pager::new(query, committed().detail(), ListingMode::BestEffort, Options::default());
    assert_eq!(node.page(&mut pager, 2).unwrap(), ["b=2", "a=3"]);
}

#[test]
fn folders_need_few_rounds_although_one_starts_with_many_deleted_keys() {
    let mut node = FakeNode::default();
    for number in 0..200 {
        node.majority.extend(states(&[(&format!("f{}/z{number}", number % 50), 1)]));
        node.nearest.extend(states(&[(&format!("f7/{number}"), 1)]));
    }
    let mut pager = Pager::new(folders(), ListDetail::Summary, ListingMode::BestEffort, Options::default());
    assert_eq!(node.count(&mut pager, 100), Ok((50, None)));
    assert_eq!(node.requests.lock().unwrap().iter().filter(|request| *request == "list").count(), 4);
}

#[test]
fn transaction_lists_a_folder_whose_witness_has_just_expired() {
    let majority = states(&[("s/1", 1), ("s/2", 2), ("sa/1", 3), ("sb", 4)]);
    let node = FakeNode { majority, unexpired: states(&[("s/2", 2), ("sa/1", 3), ("sb", 4)]), ..FakeNode::default() };
    let mut pager = Pager::new(folders(), ListDetail::Summary, transaction(), Options::default());
    assert_eq!(node.count(&mut pager, 9), Ok((3, None)));
    assert!(node.has_received("validate s/2"));
}

#[test]
fn snapshot_has_the_pending_writes_and_those_that_the_nearest_replica_lacks() {
    let majority = states(&[("sp/a/1", 2), ("sp/a/2", 3), ("sp/a/3", 4)]);
    for nearest in [majority.clone(), states(&[("sp/a/1", 1)])] {
        let mut node = FakeNode {
            majority: majority.clone(),
            nearest,
            pending: states(&[("sp/a/0", 5), ("sp/a/2", 6)]),
            failing: "hold",
            ..FakeNode::default()
        };
        let query = KeyQuery { prefix: "sp/a/".into(), ..KeyQuery::default() };
        let mut pager = Pager::new(query, committed().detail(), ListingMode::Committed, Options::default());
        assert_eq!(node.page(&mut pager, 2), Err(ListingError::Failed(Failure::Overloaded)));
        node.failing = "";
        assert_eq!(node.page(&mut pager, 9).unwrap(), ["sp/a/0=5", "sp/a/1=2", "sp/a/2=6", "sp/a/3=4"]);
        assert_eq!(node.has_received("read sp/a/1"), node.nearest != majority);
    }
}

#[test]
fn locked_keys_are_read_until_two_passes_are_equal() {
    let committed_state = states(&[("sp/a/1", 3), ("sp/a/2", 4)]);
    // The transaction commits between the two reads of the first pass.
    let locked = vec![states(&[("sp/a/1", 1), ("sp/a/2", 4)]), committed_state.clone(), committed_state];
    let node = FakeNode { locked, ..FakeNode::default() };
    let query = KeyQuery { prefix: "sp/a/".into(), ..KeyQuery::default() };
    let mut pager = Pager::new(query, committed().detail(), ListingMode::Committed, Options::default());
    assert_eq!(node.page(&mut pager, 9).unwrap(), ["sp/a/1=3", "sp/a/2=4"]);
}

#[test]
fn snapshot_has_all_or_none_of_the_keys_with_one_expiry_time() {
    // The proposer has deleted `sp/a/0`, which had the same expiry time as `sp/a/1` and `sp/a/2`.
    let majority = states(&[("sp/a/1", 5), ("sp/a/2", 5), ("sp/a/3", 9)]);
    let expired = states(&[("sp/a/1", 5), ("sp/a/2", 5)]);
    let node = FakeNode { nearest: majority.clone(), majority, expired, ..FakeNode::default() };
    let query = KeyQuery { prefix: "sp/a/".into(), ..KeyQuery::default() };
    let pager = || Pager::new(query.clone(), committed().detail(), ListingMode::Committed, Options::default());
    assert_eq!(node.page(&mut pager(), 9).unwrap(), ["sp/a/3=9"]);
    assert_eq!(node.count(&mut pager(), 9), Ok((1, None)));
}

#[test]
fn query_finds_a_counter_of_which_no_replica_has_the_whole_sum() {
    for waits in [1, usize::MAX] {
        let partial = [2, 3].map(|sum| states(&[("n1", sum), ("n2", 4)]));
        let node = FakeNode {
            majority: states(&[("n1", 5), ("n2", 4)]),
            nearest: partial[1].clone(),
            partial_sums: Some((partial, waits)),
            ..FakeNode::default()
        };
        let query =
            KeyQuery { prefix: "n".into(), order: ordered(), direction: Direction::Descending, ..KeyQuery::default() };
        let mut pager = Pager::new(query, committed().detail(), ListingMode::Committed, Options::default());
        assert_eq!(node.page(&mut pager, 1).unwrap(), ["n1=5"]);
        assert_eq!(node.page(&mut pager, 9).unwrap(), ["n2=4"]);
    }
}
