//! Samples of every kind of peer message about data, layouts and policies.

use bytes::Bytes;
use dunlin_core::node::WatchCursor;
use dunlin_core::replication::{
    AntiEntropyMessage, Ballot, CallKind, CallResult, CallRound, ClientLoad, ClockEntry, ClockNeed, ClockReport,
    Command, Comparison, Condition, CounterOperation, Explain, Explanation, Failure, Forwarding, HintCheckMessage,
    Hold, InteractiveOperation, InteractiveRequest, KeyGroup, KeyOperation, KeyReport, KnownState, LayoutDigest,
    LayoutMessage, LayoutTracker, LayoutUpdate, ListMessage, LogPosition, Message, NewContent, NodePosition, Operation,
    Options, Outcome, PolicyMessage, Positions, PullRequest, PullResponse, PulledObject, ReadId, ReadReply,
    ReadRequest, ReadResult, RecordStep, Refusal, ReplicaCall, ReplicateRequest, ReportMessage, RequestId, Run,
    RunReport, Sloppiness, Step, StepResult, StoreReply, StrongMessage, StrongOutcome, StrongRequest, StrongResponse,
    TimeMessage, Transaction, TransactionId, UnstoredSummary, VoteReport, VoterCoverage, Want, WatchMessage, WriteId,
    WriteResult,
};
use dunlin_model::base::{ClusterId, ClusterVersion, HybridTime, Key, KeyPrefix, NodeId, WallTime};
use dunlin_model::causal::{
    Actor, ChunkList, Content, Counter, Dot, DotSet, Filled, Increment, Part, UploadId, Version, WriteMode,
};
use dunlin_model::filter::{Filter, Operator, ValueCondition};
use dunlin_model::policy::Policies;
use dunlin_model::register::{
    Attempt, KeyChange, KeyLock, PendingWrite, PrefixLock, Register, RegisterBallot, RegisterHead, RegisterVote, Stamp,
    TransactionRecord, VoterId, revision_dot,
};
use dunlin_model::ring::{Layout, LayoutNode, PartitionId, Partitioning};
use dunlin_store::{CopyDetail, CopyRequest, KeyCopy, KeyPage, KeyQuery, PageEnd};
use std::sync::Arc;

const CLUSTER: ClusterId = ClusterId(7);
const ATTEMPT: Attempt = Attempt { started: 5, id: 6 };
const GROUP: KeyGroup = KeyGroup { root: 9, created_at: WallTime(1), expires_at: WallTime(2) };
const BALLOT: RegisterBallot = RegisterBallot { generation: 0, number: 2, proposer: 3 };

/// The prefix of the keys that the strong messages name.
pub(crate) const STRONG_PREFIX: &str = "s/";

pub(crate) fn dot(actor: u64, counter: u64) -> Dot {
    Dot { actor: Actor(actor), counter }
}

pub(crate) fn key(text: &str) -> Key {
    Key::new(text).unwrap()
}

pub(crate) fn dots() -> DotSet {
    [dot(1, 1), dot(1, 2), dot(1, 5), dot(2, 9)].into_iter().collect()
}

pub(crate) fn state() -> Filled {
    let content = Content {
        value: b"value"[..].into(),
        content_type: "text/plain".into(),
        metadata: vec![("a".into(), "b".into())],
        written_at: HybridTime(1 << 40),
        expires_at: Some(WallTime(1 << 41)),
        mode: WriteMode::WithContext,
        chunks: None,
    };
    Filled { versions: [Version { dot: dot(1, 5), content: content.into() }].into(), context: dots() }
}

fn node(id: u64) -> LayoutNode {
    LayoutNode {
        id: NodeId(id),
        name: format!("n{id}"),
        zone: String::new(),
        capacity: 1,
        address: format!("n{id}:1"),
        membership_address: format!("n{id}:2"),
    }
}

/// Returns four consecutive layouts: nodes 1 to 3, node 4 joins, node 1 leaves, and an actor GC round.
pub(crate) fn layouts() -> Vec<Arc<Layout>> {
    let nodes = |ids: std::ops::RangeInclusive<u64>| ids.map(node).collect();
    let first = Layout::first(CLUSTER, Partitioning::new(4).unwrap(), 2, nodes(1..=3)).unwrap();
    let first = Layout { cluster_version: ClusterVersion::FIRST, ..first };
    let second = first.change(nodes(1..=4), 2).unwrap();
    let third = second.change(nodes(2..=4), 2).unwrap();
    let fourth = third.next_for_actor_gc(vec![12, 13, 14]).unwrap();
    [first, second, third, fourth].map(Arc::new).into()
}

/// Returns the layout gossip of a node that has `versions`, with every node's progress at version `reached`.
pub(crate) fn layout_update(versions: &[Arc<Layout>], reached: u64) -> LayoutUpdate {
    let (oldest, newest) = (versions.first().unwrap(), versions.last().unwrap());
    let tracker = LayoutTracker { acknowledged: reached, synced: reached, sync_acknowledged: reached, closed: 1 };
    let digest = LayoutDigest {
        oldest: oldest.version,
        newest: newest.version,
        newest_hash: newest.hash(),
        trackers: 5,
        transfer_stamp: 2,
    };
    let trackers = (1..=4).map(|id| (NodeId(id), tracker)).collect();
    LayoutUpdate { digest, versions: versions.to_vec(), read_version: oldest.version, trackers }
}

/// Returns one layout message of each kind.
pub(crate) fn layout_messages() -> Vec<LayoutMessage> {
    let layouts = layouts();
    let (version, ballot) = (2, Ballot { round: 3, proposer: NodeId(2) });
    vec![
        LayoutMessage::Prepare { version, ballot, coverage: VoterCoverage::Complete },
        LayoutMessage::Promise { version, ballot, accepted: Some((ballot, layouts[1].clone())) },
        LayoutMessage::Accept { version, ballot, layout: layouts[1].clone() },
        LayoutMessage::Accepted { version, ballot, read_version: 1 },
        LayoutMessage::Rejected { version, ballot, promised: Ballot { round: 4, proposer: NodeId(3) } },
        LayoutMessage::VotesLost { version, ballot },
        LayoutMessage::Digest(layout_update(&layouts[..2], 2).digest),
        LayoutMessage::Update(layout_update(&layouts[..2], 2)),
        LayoutMessage::Update(layout_update(&layouts[1..3], 3)),
        LayoutMessage::Update(layout_update(&layouts[3..], 4)),
    ]
}

/// Returns two successive policy documents. The second removes one entry and adds another.
pub(crate) fn documents() -> [Policies; 2] {
    let mut first = Policies::default();
    first.write(WallTime(5), NodeId(1), "user/a", Some("{}".into())).unwrap();
    first.write(WallTime(6), NodeId(1), "token/b", Some("{}".into())).unwrap();
    let mut second = first.clone();
    second.write(WallTime(7), NodeId(2), "token/b", None).unwrap();
    second.write(WallTime(8), NodeId(2), "namespace/c/", Some("{\"ttl\":5}".into())).unwrap();
    [first, second]
}

/// Returns one peer message of each kind.
pub fn messages() -> Vec<Message> {
    let [first, second] = documents();
    let mut messages = [request_messages(), replica_messages(), anti_entropy_messages()].concat();
    messages.extend(layout_messages().into_iter().map(Message::Layout));
    messages.extend(
        [
            PolicyMessage::Digest(first.hash()),
            PolicyMessage::Delta(second.changes_since(&first)),
            PolicyMessage::Document(Arc::new(second)),
            PolicyMessage::Request,
            PolicyMessage::UnsyncedDocument(Arc::new(first)),
        ]
        .map(Message::Policy),
    );
    let report = RunReport { recorded: Some(Run::default()), unreachable: vec![NodeId(3)], ..RunReport::default() };
    messages.push(Message::Run(Box::new(report)));
    let time = TimeMessage::Response { sent_at: 1, wall: WallTime(1 << 40), cluster: None };
    messages.extend([TimeMessage::Request { sent_at: 1 }, time].map(Message::Time));
    let status = ReportMessage::Response { request: 1, json: "{}".into() };
    messages.extend([ReportMessage::Request { request: 1 }, status].map(Message::Report));
    messages.extend(strong_requests().into_iter().map(|request| Message::Strong(StrongMessage::Request(1, request))));
    messages.extend(strong_responses().into_iter().map(|reply| Message::Strong(StrongMessage::Response(0, reply))));
    messages.extend(traced_step().map(Message::Strong));
    messages.push(Message::Report(ReportMessage::History { json: "{}".into() }));
    messages
}

fn traced_step() -> [StrongMessage; 2] {
    let request =
        StrongRequest::Propose { partition: strong_key().1, step: Step::Flush, timeout_ms: 500, explain: Explain::Yes };
    let (node, kind) = (NodeId(2), CallKind::from(&Step::Flush));
    let round = Some(CallRound { number: 1, sender: node });
    let call = ReplicaCall { node, kind, sent_us: 1, responded_us: Some(2), result: CallResult::Done, round };
    let explanation = Explanation { coordinator: node, took_us: 3, calls: vec![call] };
    let response = StrongResponse::Explained(StrongResponse::Proposed(Ok(StepResult::Done)).into(), explanation);
    [StrongMessage::Request(1, request), StrongMessage::Response(0, response)]
}

/// Returns a strong key, and its partition, for which node 1 is the first primary in the first of the [`layouts`].
pub(crate) fn strong_key() -> (Key, PartitionId) {
    let layout = &layouts()[0];
    let keys = (0..).map(|number| key(&format!("{STRONG_PREFIX}{number}")));
    let mut partitioned = keys.map(|key| (key.clone(), layout.partitioning.of(&key)));
    partitioned.find(|(_, partition)| layout.primaries(*partition).first() == Some(&NodeId(1))).unwrap()
}

/// Returns a vote whose register has every kind of entry.
pub(crate) fn vote() -> RegisterVote {
    let (key, content) = (strong_key().0, state().versions[0].content.clone());
    let voters = [1, 2].map(|id| (NodeId(id), VoterId(id))).into();
    let change = Some(KeyChange::new(3, Some(content)));
    let decided = TransactionRecord::Decided([(key.clone(), change.clone())].into());
    let open = Attempt { started: 0, id: 7 };
    let register = Register {
        head: RegisterHead { stamp: Stamp { ballot: BALLOT, round: 2 }, revision: 4, voters, commits: 0 },
        voters_chosen: true,
        layout: 1,
        ancestry: vec![Stamp::default()],
        pending: [(key.clone(), PendingWrite { change, dots: revision_dot(3).into(), context: DotSet::EMPTY })].into(),
        locks: [(key, KeyLock { attempt: ATTEMPT, first_revision: 4, writes: 1 })].into(),
        prefix_locks: [(open, PrefixLock::hashed(open, b"s/locked/"))].into(),
        records: [(ATTEMPT, decided), (open, TransactionRecord::Open { renewals: 1 })].into(),
        receipts: Bytes::new(),
        history: Default::default(),
    };
    RegisterVote { voter: Some(VoterId(2)), promised: BALLOT, accepted: Some(register.into()) }
}

pub(crate) fn transaction_id() -> TransactionId {
    TransactionId { node: NodeId(1), process: 2, number: 1 }
}

/// Returns positions in the change logs of the nodes of the first of the [`layouts`].
pub(crate) fn positions() -> Positions {
    Positions {
        layout: 1,
        nodes: vec![NodePosition { next: LogPosition { log: 1, offset: 2 }, has_gap: false }; 3],
        scope: Default::default(),
    }
}

/// Returns the cursor of a watch that is still listing keys. Its fields are private, so it is decoded.
pub(crate) fn cursor() -> WatchCursor {
    rmp_serde::from_slice(&rmp_serde::to_vec(&(positions(), Some(Bytes::from("ka")))).unwrap()).unwrap()
}

pub(crate) fn chunk_list() -> ChunkList {
    let parts = vec![Part { id: 1, size: 10 }, Part { id: 2, size: 0 }, Part { id: 3, size: 1 << 40 }];
    ChunkList { upload: UploadId(7), chunk_bytes: 4096.try_into().unwrap(), parts }
}

pub(crate) fn new_content() -> NewContent {
    NewContent { value: b"new"[..].into(), content_type: "a/b".into(), expiry: Some(9).into(), ..NewContent::default() }
}

fn strong_requests() -> Vec<StrongRequest> {
    let ((key, partition), content) = (strong_key(), new_content());
    let then = [KeyOperation::Increment { by: -1, ttl_ms: None }, KeyOperation::Touch(Some(5))]
        .map(|op| (key.clone(), op))
        .into();
    let transaction = Transaction {
        comparisons: vec![(key.clone(), Comparison::Revision(0))],
        then,
        otherwise: Vec::new(),
        idempotency: None,
        author: None,
    };
    let steps = [
        Step::Get(key.clone()),
        Step::Write { key: key.clone(), content: Some(content), condition: Condition::Exists, author: None },
        Step::Lock { key: key.clone(), attempt: ATTEMPT, writes: 2, opens_record: None },
        Step::Execute(transaction.into()),
        Step::Release(key.clone(), ATTEMPT, Some(KeyChange::new(4, None))),
        Step::LockPrefix(ATTEMPT, PrefixLock::Full(KeyPrefix::new(STRONG_PREFIX), Default::default())),
        Step::ReleasePrefixes([ATTEMPT].into()),
        Step::Record(ATTEMPT, RecordStep::Decide([(key.clone(), None)].into())),
    ];
    let operation = InteractiveOperation::Key(key.clone(), Operation::Get);
    let request = InteractiveRequest { id: transaction_id(), user: Some("user a".into()), operation };
    let requests = [
        StrongRequest::Prepare(partition, BALLOT),
        StrongRequest::Accept(partition, vote().accepted.unwrap()),
        StrongRequest::Read(key),
        StrongRequest::ListUnstored(STRONG_PREFIX.into()),
        StrongRequest::Continue { request: Box::new(request), timeout_ms: 50, explain: Explain::No },
        StrongRequest::ListOpen,
    ];
    requests
        .into_iter()
        .chain(steps.map(|step| StrongRequest::Propose { partition, step, timeout_ms: 500, explain: Explain::No }))
        .collect()
}

fn strong_responses() -> Vec<StrongResponse> {
    let ((key, partition), register) = (strong_key(), vote().accepted.unwrap());
    let (voter, head, change) = (Some(VoterId(2)), register.head.clone(), register.pending[&key].change.clone());
    let detail =
        KeyReport { change, lock: register.locks.get(&key).copied(), irrelevant: dots(), stored: Some(state()) };
    vec![
        StrongResponse::Promised { vote: RegisterVote { accepted: None, ..vote() }, stored: Some(DotSet::EMPTY) },
        StrongResponse::Accepted(VoterId(2)),
        StrongResponse::Promised { vote: vote(), stored: Some(dots()) },
        StrongResponse::Rejected(BALLOT),
        StrongResponse::Read(Box::new(VoteReport { voter, generation: 0, head: head.clone(), detail })),
        StrongResponse::Unstored(vec![(partition, VoteReport { voter, generation: 0, head, detail: vec![key] })]),
        StrongResponse::Proposed(Ok(StepResult::KeyLocked(ATTEMPT))),
        StrongResponse::Outcome(Outcome::Strong(StrongOutcome::Depth(1))),
    ]
}

fn page_response(page: KeyPage, refused: Vec<PartitionId>) -> Message {
    Message::List(ListMessage::Response { request: 4, page: Some(Box::new(page)), refused, clocks: Vec::new() })
}

/// Returns the messages of listings.
pub fn page_messages() -> Vec<Message> {
    let (key, partition) = strong_key();
    let prefix = Bytes::from(STRONG_PREFIX);
    let copies = Some(CopyRequest { detail: CopyDetail::Summary, limit: 9, partition: Some(partition) });
    let query = KeyQuery { limit: 9, copies, ..KeyQuery::default() };
    let copies = vec![KeyCopy { key: key.clone(), state: state(), omitted_bytes: 3 }];
    let page = KeyPage { copies, revisions: dots(), ..KeyPage::default() };
    let hold = Hold { id: 1, stored: dots(), states: Vec::new(), unstored: vec![key.clone()] };
    let report = VoteReport { voter: None, generation: 0, head: Default::default(), detail: vec![key.clone()] };
    let request = |request| Message::Strong(StrongMessage::Request(1, request));
    let propose = |step| request(StrongRequest::Propose { partition, step, timeout_ms: 500, explain: Explain::No });
    let response = |response| Message::Strong(StrongMessage::Response(1, response));
    vec![
        Message::List(ListMessage::Request {
            request: 4,
            query: Box::new(query),
            partitions: vec![partition],
            layout: 1,
            known: Some(7),
        }),
        page_response(page, Vec::new()),
        Message::List(ListMessage::Unchanged { request: 4 }),
        request(StrongRequest::ReadRegister(partition, prefix.clone())),
        request(StrongRequest::SummarizeUnstored { prefix: prefix.clone(), layout: 1 }),
        propose(Step::Hold { prefix, lease_ms: 100 }),
        propose(Step::EndHold(1)),
        response(StrongResponse::Register(report.into())),
        response(StrongResponse::Proposed(Ok(StepResult::Held(hold.into(), vec![key.clone()])))),
        response(StrongResponse::Summary(UnstoredSummary {
            shard: 0,
            shards: 2,
            excluded: vec![partition],
            keys: vec![key],
        })),
        propose(Step::LockPrefix(ATTEMPT, PrefixLock::Local(KeyPrefix::new(STRONG_PREFIX), Default::default()))),
        response(StrongResponse::Proposed(Ok(StepResult::Writers([ATTEMPT].into())))),
        request(StrongRequest::Enqueue {
            root: 9,
            may_move: true,
            transaction: Transaction::default(),
            timeout_ms: 50,
            explain: Explain::No,
        }),
        request(StrongRequest::JoinGroup(8, GROUP)),
        response(StrongResponse::Uncontended(StrongOutcome::Executed { succeeded: true, results: Vec::new() })),
        response(StrongResponse::Group(Some(GROUP))),
        response(StrongResponse::Moved(GROUP)),
    ]
}

fn request_messages() -> Vec<Message> {
    let chunked = NewContent { value: Bytes::new(), chunks: Some(chunk_list().into()), ..new_content() };
    let write = |content, seen, condition| Operation::Write { content, seen, condition };
    let operations = [
        Operation::Get,
        write(Some(new_content()), Some(dots()), Condition::LiveHashIn(vec![1, 2])),
        write(Some(chunked), None, Condition::Always),
        write(None, None, Condition::Exists),
    ];
    let written = WriteResult {
        created: true,
        context: dots(),
        live: dot(1, 5).into(),
        acks: 2,
        replicas: 3,
        hinted: 1,
        written_at: HybridTime(1 << 40),
        expires_at: None,
    };
    let read = Outcome::Read(ReadResult { state: state(), responses: 2, replicas: 3, hinted: 0 });
    let result = CallResult::Versions(vec![dot(1, 5)]);
    let part =
        ReplicaCall { node: NodeId(2), kind: CallKind::State, sent_us: 1, responded_us: Some(2), result, round: None };
    let explanation = Explanation { coordinator: NodeId(2), took_us: 3, calls: vec![part] };
    let outcomes = [
        Outcome::Explained(Box::new(read.clone()), explanation),
        read,
        Outcome::Written(written),
        Outcome::PreconditionFailed { live_hash: 4 },
        Outcome::Failed(Failure::OutcomeUnknown { required: 2, acks: 1, coordinator: Some(NodeId(2)) }),
    ];
    let command = |operation| Command { key: key("k"), operation, options: options() };
    let forward = |operation| Message::Forward {
        request: 1,
        command: command(operation).into(),
        forwarding: Forwarding {
            zone: Some("east".into()),
            contexts: vec![(NodeId(3), Filled::default())],
            layout: 1,
            ..Forwarding::default()
        },
    };
    let mut messages: Vec<Message> = operations.map(forward).into();
    messages.extend(outcomes.map(|outcome| Message::ForwardResponse { request: 1, outcome }));
    messages
}

fn replica_messages() -> Vec<Message> {
    let known = Some(KnownState { live_hash: 1, context_hash: 2 });
    let replies = [
        ReadReply::Same,
        ReadReply::SameVersions { context: dots() },
        ReadReply::State(state()),
        ReadReply::Outline(state().outline()),
        ReadReply::NotReady,
    ];
    let stored = [
        StoreReply::Durable { actor: Actor(3), rebuilt: vec![(NodeId(2), Actor(4))] },
        StoreReply::Refused(Refusal::HintsFull),
    ];
    let (request, layout) = (RequestId::Write(WriteId(2)), 1);
    let replicate = |hint_for| {
        Message::Replicate(ReplicateRequest {
            request: Some(request),
            key: key("k"),
            state: state(),
            dots: dot(1, 5).into(),
            hint_for,
            layout,
        })
    };
    let mut messages = vec![
        Message::Read(ReadRequest { request, key: key("k"), known, want: Want::Values, layout }),
        replicate(Vec::new()),
        replicate(vec![NodeId(3)]),
    ];
    messages.extend(replies.map(|reply| Message::ReadResponse { request, reply }));
    messages.extend(stored.map(|reply| Message::ReplicateResponse { request, reply }));
    messages
}

fn anti_entropy_messages() -> Vec<Message> {
    let (session, partition, source) = (3, PartitionId(1), (Actor(3), 9));
    let entry = ClockEntry { partition, clock_hash: 1, data_hash: Some(2), need: ClockNeed::IfDifferent };
    let report =
        ClockReport { partition, clock: dots(), complete: true, has_residuals: false, resets: 0, keys: 2, bytes: 9 };
    let object = PulledObject { key: key("k"), state: state(), dots: dot(1, 5).into() };
    let (field, operand) = ("/a/0".to_owned().try_into().ok(), serde_json::json!({"b": [1.5, "c"]}).into());
    let filter =
        Filter { value: Some("v".into()), conditions: vec![ValueCondition { field, operator: Operator::Eq, operand }] };
    let query = KeyQuery {
        prefix: b"a"[..].into(),
        from: b"ab"[..].into(),
        limit: 10,
        filter: Some(filter.into()),
        ..KeyQuery::default()
    };
    let page = KeyPage {
        keys: vec![key("ab"), key("ac")],
        reach: PageEnd::at(b"ac"),
        entry_hashes: vec![7],
        ..KeyPage::default()
    };
    vec![
        Message::AntiEntropy(AntiEntropyMessage::ClockQuery { session, clocks: vec![entry] }),
        Message::AntiEntropy(AntiEntropyMessage::ClockResponse { session, source, clocks: vec![report] }),
        Message::AntiEntropy(AntiEntropyMessage::Pull(PullRequest {
            session,
            partition,
            dots: dots(),
            full_sync_from: Some(0),
            bootstrapping: Some(Actor(3)),
            max_cost: 1 << 16,
        })),
        Message::AntiEntropy(AntiEntropyMessage::PullResponse(PullResponse {
            session,
            partition,
            source,
            objects: vec![object],
            unknown_dots: dot(2, 9).into(),
            next: Some(7),
            failed: false,
            resets: 0,
        })),
        Message::List(ListMessage::Request {
            request: 4,
            query: Box::new(query),
            partitions: vec![partition],
            layout: 1,
            known: None,
        }),
        page_response(page, vec![PartitionId(2)]),
        Message::AntiEntropy(AntiEntropyMessage::ClockDigest { session, digest: 1 }),
        Message::AntiEntropy(AntiEntropyMessage::ClocksDiffer { session }),
        Message::LatencyQuery { request: 5, period_ms: 100 },
        Message::LatencyResponse { request: 5, load: ClientLoad { per_second: 900, tail_us: 2_000 } },
        Message::Watch(WatchMessage::EndRequest(1)),
        Message::Watch(WatchMessage::EndResponse(1, LogPosition { log: 1, offset: 2 })),
        Message::BulkProgress,
        Message::ReadAnnouncement(ReadId(1)),
        Message::ReplicateChosen(
            Stamp::default(),
            Box::new(ReplicateRequest {
                request: Some(RequestId::Strong(1)),
                key: key("k"),
                state: Filled::default(),
                dots: DotSet::EMPTY,
                hint_for: Vec::new(),
                layout: 1,
            }),
        ),
    ]
}

/// Returns the messages about convergent counters.
pub fn counter_messages() -> Vec<Message> {
    let mut counter = Counter::default();
    counter.assign(dot(1, 1), WallTime(5), -7, None);
    for epoch in 0..2 {
        let dot = Dot { actor: Actor::from_random(epoch, 1), counter: 2 };
        counter.increment(Increment { dot, by: 300, expires_at: Some(WallTime(1 << 41)), lost_through: 0 });
        counter.fold(epoch + 1);
    }
    let written_at = HybridTime(1 << 40);
    let version = Version { dot: dot(1, 5), content: counter.stored(written_at, WallTime(5)).into() };
    let state = Filled { versions: [version].into(), context: dots() };
    let copy = ReplicateRequest { request: None, key: key("c"), state, dots: dots(), hint_for: Vec::new(), layout: 1 };
    let written = Box::new(WriteResult {
        created: true,
        context: dots(),
        live: dot(1, 5).into(),
        acks: 2,
        replicas: 3,
        hinted: 0,
        written_at,
        expires_at: None,
    });
    let outcome = Outcome::Incremented { value: Box::new(-3), written };
    let mut messages = vec![Message::Replicate(copy), Message::ForwardResponse { request: 1, outcome }];
    for operation in [
        CounterOperation::Increment { by: -3, ttl_ms: Some(9) },
        CounterOperation::Set { value: i128::MAX, ttl_ms: None },
        CounterOperation::Delete { seen: Some(dots()), condition: Condition::Exists },
        CounterOperation::Purge { live_hash: 7, layout: 1 },
    ] {
        let command = Command { key: key("c"), operation: Operation::Counter(operation), options: options() };
        messages.push(Message::Forward { request: 1, command: command.into(), forwarding: Forwarding::default() });
    }
    let hint_check = [
        HintCheckMessage::Request { request: 2 },
        HintCheckMessage::Query { round: 3, layout: 1 },
        HintCheckMessage::Report { round: 3, shard: 1, shards: 2, hinted: [PartitionId(1)].into() },
        HintCheckMessage::Response { request: 2, layout: 1, hinted: [PartitionId(1)].into() },
    ];
    messages.extend(hint_check.map(Message::HintCheck));
    messages
}

/// Returns the options in the golden files, which do not follow the defaults.
pub(super) fn options() -> Options {
    Options { sloppiness: Sloppiness::Sloppy, ..Options::default() }
}
