//! Contended, abandoned and exclusive transactions.

use super::forced_recovery::{finish_generation, propose, start_generation};
use super::scene::{CommandExt, Packet, Scene, delete, get, put, values};
use crate::control::LiveLayouts;
use crate::node::{Input, NodeEvent};
use crate::replication::{
    CallKind, CallResult, Command, Condition, CounterOperation, Explain, Explanation, Failure, Idempotency,
    IdempotencyKey, InteractiveOperation, InteractiveRequest, KeyOperation, KeyPattern, LogRequest, LogUpdate, Message,
    NewContent, Operation, OtherWriters, Outcome, RecordStep, SessionBatch, Step, StrongCommand, StrongOperation,
    StrongOutcome, Transaction, TransactionError, TransactionId, WatchMessage,
};
use dunlin_model::base::limits::{IDEMPOTENCY_RECORD_TTL_MS, MAX_OPEN_TRANSACTIONS};
use dunlin_model::base::{ClusterVersion, Key, KeyPrefix, NodeId, WallTime};
use dunlin_model::register::{Attempt, KeyChange, PrefixLock};
use dunlin_model::ring::{Layout, PartitionId, PartitionKeys, PartitionRule};
use std::collections::BTreeSet;
use std::sync::Arc;

#[test]
fn decision_that_was_not_chosen_does_not_commit() {
    let mut scene = Scene::of(3);
    let ([a, b, c], first) = (scene.primaries(), scene.first_layout());
    let strong = Arc::new(first.with_strong_prefix(&KeyPrefix::new(b"s/")).unwrap());
    start_generation(&mut scene, a, &first, &strong);
    finish_generation(&mut scene, &strong);
    let Command { key, operation: Operation::Write { content: Some(content), .. }, .. } = put("s/key", "aborted")
    else {
        unreachable!()
    };
    let attempt = Attempt { started: 1, id: 1 };
    let lock = Step::Lock { key: key.clone(), attempt, writes: 1, opens_record: None };
    let change = KeyChange::new(1, Some(content.stamp(Default::default(), Default::default(), None).into()));
    propose(&mut scene, a, Step::Record(attempt, RecordStep::Open));
    scene.settle();

    // Only `c` accepts the decision. The other two then choose an abort.
    propose(&mut scene, a, Step::Record(attempt, RecordStep::Decide([(key, Some(change))].into())));
    scene.deliver(a, c);
    scene.flush(c);
    scene.fail_appends(a);
    scene.isolate(a);
    let before = scene.report(b).register_entries;
    propose(&mut scene, b, Step::Record(attempt, RecordStep::Abort));
    scene.settle_without(&[c]);
    assert_eq!([b, c].map(|node| scene.report(node).register_entries), [before - 1, before]);
    // The lock comes last, so that the record keeps the change, as it does for a key in another partition.
    propose(&mut scene, b, lock);
    scene.settle_without(&[c]);

    // The sweep of `c` runs before any round replaces its register.
    [b, c].into_iter().for_each(|node| scene.down(node, a));
    scene.wait(1_200);
    scene.isolate(a);
    scene.deliver(c, b);
    scene.settle_without(&[a]);
    [b, c].into_iter().for_each(|node| scene.up(node, a));

    for _ in 0..20 {
        scene.wait(300);
        scene.settle();
    }
    assert_eq!([a, b, c].map(|node| scene.report(node).register_entries), [0; 3]);
    let read = scene.command(b, get("s/key"));
    scene.settle();
    assert_eq!(values(&scene.outcome(read).unwrap()), Vec::<String>::new());
}

const PAUSE: Attempt = Attempt { started: Attempt::PAUSING, id: 1 };

fn lock_prefix(attempt: Attempt) -> Step {
    Step::LockPrefix(attempt, PrefixLock::hashed(attempt, b"s/"))
}

/// Proposes a write between other steps, all for one round and without retries. Returns the values of its key.
fn write_in_round(scene: &mut Scene, before: Vec<Step>, after: Vec<Step>) -> Vec<String> {
    let [proposer, ..] = scene.primaries();
    let Command { key, operation: Operation::Write { content, condition, .. }, .. } = put("s/key", "1") else {
        unreachable!()
    };
    // The other steps arrive during this round.
    propose(scene, proposer, Step::Flush);
    for step in before.into_iter().chain([Step::Write { key, content, condition, author: None }]).chain(after) {
        propose(scene, proposer, step);
    }
    scene.settle();
    values(&scene.run(proposer, get("s/key")))
}

#[test]
fn round_releases_prefixes_before_its_writes_and_locks_prefixes_after_them() {
    let (mut scene, [a, ..]) = strong_scene(1);
    propose(&mut scene, a, lock_prefix(PAUSE));
    scene.settle();
    assert!(write_in_round(&mut scene, vec![], vec![]).is_empty());
    let next_pause = lock_prefix(Attempt { id: 2, ..PAUSE });
    assert_eq!(write_in_round(&mut scene, vec![next_pause], vec![Step::ReleasePrefixes([PAUSE].into())]), ["1"]);
}

#[test]
fn prefix_lock_does_not_move_behind_its_own_release() {
    let (mut scene, _) = strong_scene(1);
    let [proposer, ..] = scene.primaries();
    for step in [Step::Flush, lock_prefix(PAUSE), Step::ReleasePrefixes([PAUSE].into())] {
        propose(&mut scene, proposer, step);
    }
    scene.settle();
    assert_eq!(write_in_round(&mut scene, vec![], vec![]), ["1"]);
}

#[test]
fn end_of_an_attempt_releases_its_locks_in_the_partition_of_its_record() {
    let key = Key::new("s/key").unwrap();
    for end in [RecordStep::Abort, RecordStep::Decide([(key.clone(), None)].into())] {
        let (mut scene, [a, ..]) = strong_scene(1);
        propose(&mut scene, a, Step::Record(PAUSE, RecordStep::Open));
        propose(&mut scene, a, lock_prefix(PAUSE));
        propose(&mut scene, a, Step::Lock { key: key.clone(), attempt: PAUSE, writes: 1, opens_record: None });
        scene.settle();
        assert!(write_in_round(&mut scene, vec![], vec![]).is_empty());
        assert_eq!(write_in_round(&mut scene, vec![Step::Record(PAUSE, end)], vec![]), ["1"]);
    }
}

#[test]
fn proposer_that_was_cut_off_serves_the_next_step_without_a_pause() {
    let (mut scene, [a, b, c]) = strong_scene(1);
    // The proposer repeats its round for as long as the outcome of this write is unknown.
    scene.command(a, put("s/other", "1"));
    for peer in [b, c] {
        scene.down(a, peer);
    }
    run_for(&mut scene, 1_500, &[b, c]);
    for peer in [b, c] {
        scene.up(a, peer);
    }
    assert_eq!(write_in_round(&mut scene, vec![], vec![]), ["1"]);
}

fn strong_scene(partitions: u32) -> (Scene, [NodeId; 3]) {
    strong_scene_with_shards(partitions, [1; 3])
}

pub(super) fn strong_scene_with_shards(partitions: u32, shards: [usize; 3]) -> (Scene, [NodeId; 3]) {
    with_strong_keys(Scene::new(partitions, &shards))
}

fn with_strong_keys(mut scene: Scene) -> (Scene, [NodeId; 3]) {
    let (nodes, first) = (scene.primaries(), scene.first_layout());
    let strong = Arc::new(first.with_strong_prefix(&KeyPrefix::new(b"s/")).unwrap());
    start_generation(&mut scene, nodes[0], &first, &strong);
    let versions = vec![Arc::clone(&first), Arc::clone(&strong)];
    let both = LiveLayouts { versions, ..LiveLayouts::single(first) };
    nodes.into_iter().for_each(|node| scene.set_layouts(node, both.clone()));
    run_for(&mut scene, 3_000, &[]);
    finish_generation(&mut scene, &strong);
    (scene, nodes)
}

pub(super) fn run_for(scene: &mut Scene, ms: u64, cut_off: &[NodeId]) {
    for _ in 0..ms / 20 {
        scene.wait(20);
        scene.settle_without(cut_off);
    }
}

pub(super) fn on_four_keys(operation: &KeyOperation) -> StrongOperation {
    let then = ["s/a", "s/b", "s/c", "s/d"].map(|key| (Key::new(key).unwrap(), operation.clone())).into();
    StrongOperation::Execute(Transaction {
        comparisons: Vec::new(),
        then,
        otherwise: Vec::new(),
        idempotency: None,
        author: None,
    })
}

pub(super) fn run(scene: &mut Scene, at: NodeId, operation: StrongOperation) -> Outcome {
    let request = scene.strong_command(at, operation);
    scene.settle();
    scene.outcome(request).unwrap()
}

fn begin(
    scene: &mut Scene,
    at: NodeId,
    writers: OtherWriters,
) -> impl Fn(InteractiveOperation) -> StrongOperation + use<> {
    let exclusive = Some((KeyPrefix::new("s/"), writers));
    let begin = StrongOperation::Begin {
        credential: Default::default(),
        user: String::new(),
        ttl_ms: 60_000,
        exclusive,
        prefetch: Vec::new(),
    };
    let Outcome::Strong(StrongOutcome::Begun(id)) = run(scene, at, begin) else {
        panic!("the transaction has not begun")
    };
    move |operation| StrongOperation::Continue(InteractiveRequest { id, user: None, operation })
}

fn rounds(scene: &mut Scene) -> usize {
    scene.primaries().into_iter().map(|node| scene.event_count(node, NodeEvent::StrongRoundChosen)).sum()
}

#[test]
fn contended_transactions_share_their_rounds_and_reads_need_none() {
    let (mut scene, nodes) = strong_scene(4);
    let (before, increment) = (rounds(&mut scene), KeyOperation::Increment { by: 1, ttl_ms: None });
    let requests: Vec<_> =
        (0..150).map(|number| scene.strong_command(nodes[number % 3], on_four_keys(&increment))).collect();
    // The keys stop counting as contended, and the registers become idle.
    run_for(&mut scene, 4_000, &[]);
    let count = |outcome: Outcome| {
        let Outcome::Strong(executed) = outcome else { panic!("{outcome:?}") };
        let counts: BTreeSet<_> = executed.into_results().iter().flat_map(values).collect();
        assert_eq!(counts.len(), 1, "{counts:?}");
        counts.first().unwrap().parse::<u32>().unwrap()
    };
    let counts: BTreeSet<_> = requests.into_iter().map(|request| count(scene.outcome(request).unwrap())).collect();
    assert_eq!(counts, (1..=150).collect());
    let after = rounds(&mut scene);
    assert!(after - before < 150, "{} rounds", after - before);
    assert_eq!(count(run(&mut scene, nodes[1], on_four_keys(&KeyOperation::Get))), 150);
    assert_eq!(rounds(&mut scene), after);
}

#[test]
fn transaction_ends_within_a_timeout_that_is_shorter_than_the_round_trip_to_other_sites() {
    let (mut scene, [a, b, c]) = with_strong_keys(Scene::in_zones("abc", 3));
    let request = scene.start_strong(b, StrongCommand::new(on_four_keys(&KeyOperation::Get), 20));
    for _ in 0..20 {
        scene.wait(1);
        scene.settle_without(&[a, c]);
    }
    assert!(matches!(scene.outcome(request), Some(Outcome::Failed(_))));
}

#[test]
fn queued_transaction_does_not_commit_after_it_was_refused() {
    let (mut scene, nodes) = strong_scene(4);
    let increment = on_four_keys(&KeyOperation::Increment { by: 1, ttl_ms: None });
    let mut committed = 0;
    let mut refused = 0;
    // The last two transactions share a batch. The network stalls at each stage in turn, until one of them gives up.
    for exchanges in 0..24 {
        let requests =
            [2_000, 200, 2_000].map(|ms| scene.start_strong(nodes[0], StrongCommand::new(increment.clone(), ms)));
        for from in nodes.repeat(exchanges) {
            scene.flush(from);
            for to in nodes {
                scene.deliver(from, to);
            }
        }
        scene.wait(170);
        scene.settle();
        run_for(&mut scene, 300, &[]);
        for request in requests {
            match scene.outcome(request).unwrap() {
                Outcome::Failed(failure) if failure.nothing_written() => refused += 1,
                _ => committed += 1,
            }
        }
    }
    assert!(refused > 0);
    assert_eq!(values(&scene.run(nodes[0], get("s/a"))), [committed.to_string()]);
}

#[test]
fn repeated_commit_is_in_doubt_if_its_outcome_is_unavailable() {
    let (mut scene, [a, b, _]) = strong_scene(1);
    let commit = begin(&mut scene, a, OtherWriters::Fail)(InteractiveOperation::Commit {
        writable: Vec::new(),
        is_recorded: false,
    });
    assert_eq!(run(&mut scene, b, commit.clone()), Outcome::Strong(StrongOutcome::Depth(0)));
    let StrongOperation::Continue(commit) = commit else { unreachable!() };
    let of_unknown_node = InteractiveRequest { id: TransactionId { node: NodeId(99), ..commit.id }, ..commit.clone() };
    let with_other_credential = InteractiveRequest { user: Some("other".into()), ..commit };
    for request in [of_unknown_node, with_other_credential] {
        let outcome = run(&mut scene, b, StrongOperation::Continue(request.clone()));
        assert!(matches!(outcome, Outcome::Failed(Failure::OutcomeUnknown { .. })), "{outcome:?}");
        let abort = StrongOperation::Continue(InteractiveRequest { operation: InteractiveOperation::Abort, ..request });
        assert_eq!(run(&mut scene, b, abort), Outcome::Failed(TransactionError::NotFound.into()));
    }
}

#[test]
fn impossible_operation_is_an_internal_error_that_peers_can_decode() {
    let internal = Failure::Internal { in_doubt: false };
    for (version, expected) in [(ClusterVersion::V6, internal), (ClusterVersion::V5, Failure::NotReady)] {
        let (mut scene, [a, b, _]) = with_strong_keys(Scene::of(3).at_version(version));
        let within = begin(&mut scene, a, OtherWriters::Fail);
        // The service refuses a counter in a transaction.
        let counter = InteractiveOperation::Key(get("s/key").key, Operation::Counter(CounterOperation::Expire));
        assert_eq!(run(&mut scene, b, within(counter)), Outcome::Failed(expected));
        assert_eq!(scene.event_count(a, NodeEvent::InternalError), 1);
    }
}

fn put_of(bytes: usize) -> KeyOperation {
    KeyOperation::Put(NewContent { value: vec![0; bytes].into(), ..NewContent::default() })
}

/// Returns the rounds that 32 clients need for ten transactions each on four shared keys.
fn contended_rounds(partitions: u32, operation: &KeyOperation) -> usize {
    let (mut scene, nodes) = strong_scene(partitions);
    run(&mut scene, nodes[0], on_four_keys(&put_of(10)));
    let before = rounds(&mut scene);
    for _ in 0..10 {
        let requests: Vec<_> =
            (0..32).map(|client| scene.strong_command(nodes[client % 3], on_four_keys(operation))).collect();
        run_for(&mut scene, 100, &[]);
        assert!(requests.into_iter().all(|request| matches!(scene.outcome(request), Some(Outcome::Strong(_)))));
    }
    rounds(&mut scene) - before
}

#[test]
fn touches_share_their_rounds_like_puts() {
    // The queue batches transactions that span partitions, and the proposer batches the others.
    let touches = [4, 1].map(|partitions| contended_rounds(partitions, &KeyOperation::Touch(Some(60_000))));
    let puts = [4, 1].map(|partitions| contended_rounds(partitions, &put_of(10)));
    assert_eq!(touches, puts);
}

#[test]
fn touches_that_exceed_a_batch_commit_in_later_ones() {
    let (mut scene, [a, ..]) = strong_scene(4);
    let execute = |then| StrongOperation::Execute(Transaction { then, ..Transaction::default() });
    // Together, these values exceed a register.
    let keys: Vec<Key> = (0..12).map(|number| Key::new(format!("s/{number}")).unwrap()).collect();
    for key in &keys {
        run(&mut scene, a, execute(vec![(key.clone(), put_of(1 << 20))]));
    }
    let mut requests = Vec::new();
    for key in keys {
        let StrongOperation::Execute(Transaction { mut then, .. }) = on_four_keys(&put_of(1)) else { unreachable!() };
        then.push((key, KeyOperation::Touch(None)));
        requests.push(scene.strong_command(a, execute(then)));
    }
    run_for(&mut scene, 500, &[]);
    assert!(requests.into_iter().all(|request| matches!(scene.outcome(request), Some(Outcome::Strong(_)))));
}

/// Returns the keys in the change log of `at`. The first call starts the log.
fn logged_keys(scene: &mut Scene, from: NodeId, at: NodeId) -> Vec<Key> {
    let items = vec![LogRequest::Subscribe(KeyPattern::all(), 0)];
    let subscribe = WatchMessage::Requests(SessionBatch { session: 1, received: 0, first: 0, items });
    for message in [subscribe, WatchMessage::Close(1)] {
        scene.feed(at, Input::Message { from, message: Message::Watch(message) });
    }
    let response = scene.lose(at, from).pop().unwrap().message;
    let Message::Watch(WatchMessage::Updates(_, batch)) = response else { panic!("{response:?}") };
    let key = |update| if let LogUpdate::Entry(_, key) = update { Some(key) } else { None };
    batch.items.into_iter().filter_map(key).collect()
}

#[test]
fn replica_logs_every_strong_delete_that_it_acknowledges() {
    let (mut scene, [a, b, c]) = strong_scene(1);
    let key = Key::new("s/a").unwrap();
    logged_keys(&mut scene, a, c);
    // `c` never has the value.
    scene.command(a, put("s/a", "1"));
    scene.settle_without(&[c]);
    scene.command(a, delete("s/a"));
    let is_store = |packet: &Packet| matches!(packet.message, Message::Replicate(_));
    let store = [(a, b), (b, a)].repeat(10).into_iter().find_map(|(from, to)| {
        scene.flush(from);
        scene.deliver(from, to);
        scene.lose(a, c).into_iter().find(is_store)
    });
    // The second time, the clock already covers the delete, as it can after anti-entropy.
    for count in [1, 2] {
        scene.deliver_packet(store.clone().unwrap());
        scene.flush(c);
        assert_eq!(logged_keys(&mut scene, a, c), vec![key.clone(); count]);
    }
    // A lock that is released without a change is no delete.
    let attempt = Attempt { started: 1, id: 1 };
    scene.settle();
    propose(&mut scene, a, Step::Lock { key: key.clone(), attempt, writes: 2, opens_record: None });
    propose(&mut scene, a, Step::Release(key, attempt, None));
    run_for(&mut scene, 100, &[]);
    assert_eq!(logged_keys(&mut scene, a, c).len(), 2);
}

#[test]
fn delayed_lock_does_not_apply_a_change_again() {
    let (mut scene, [a, ..]) = strong_scene(1);
    let (key, attempt) = (Key::new("s/key").unwrap(), Attempt { started: 1, id: 1 });
    let delete = Some(KeyChange::new(1, None));
    let (lock, release) = (
        Step::Lock { key: key.clone(), attempt, writes: 1, opens_record: None },
        Step::Release(key.clone(), attempt, delete.clone()),
    );
    let [open, decide] =
        [RecordStep::Open, RecordStep::Decide([(key, delete)].into())].map(|step| Step::Record(attempt, step));
    [open, lock.clone(), decide, release.clone()].into_iter().for_each(|step| propose(&mut scene, a, step));
    scene.run(a, put("s/key", "newer"));
    for step in [lock, release] {
        propose(&mut scene, a, step);
        scene.settle();
        assert_eq!(values(&scene.run(a, get("s/key"))), ["newer"]);
    }
}

#[test]
fn exclusive_transaction_is_unusable_after_its_lease() {
    let (mut scene, [a, _, c]) = strong_scene(1);
    let within = begin(&mut scene, c, OtherWriters::Fail);
    scene.down(a, c);
    assert_eq!(
        run(&mut scene, a, within(InteractiveOperation::Begin)),
        Outcome::Failed(TransactionError::Unreachable.into())
    );
    run_for(&mut scene, 5_400, &[c]);
    scene.up(a, c);
    let listing = scene.strong_command(c, within(InteractiveOperation::ListWrites("s/".into())));
    run_for(&mut scene, 2_000, &[]);
    assert_eq!(scene.outcome(listing), Some(Outcome::Failed(TransactionError::Conflict.into())));
    assert_eq!(run(&mut scene, a, StrongOperation::ListOpen), Outcome::Strong(StrongOutcome::Open(Vec::new())));
}

#[test]
fn writer_with_a_short_timeout_aborts_a_pause_at_once() {
    let (mut scene, [a, b, _]) = strong_scene(4);
    let _within = begin(&mut scene, a, OtherWriters::Wait);
    let mut command = put("s/key", "1");
    command.options.timeout_ms = 100;
    let write = scene.command(b, command);
    run_for(&mut scene, 20, &[]);
    assert!(matches!(scene.outcome(write), Some(Outcome::Written(_))));
}

#[test]
fn paused_writer_waits_and_aborts_the_pause_before_its_timeout() {
    for (pause_ms, is_committed) in [(500, true), (1_500, false)] {
        let (mut scene, [a, b, _]) = strong_scene(4);
        let within = begin(&mut scene, a, OtherWriters::Wait);
        let write = scene.command(b, put("s/key", "1"));
        run_for(&mut scene, pause_ms, &[]);
        assert_eq!(scene.outcome(write).is_none(), is_committed);
        let commit =
            run(&mut scene, a, within(InteractiveOperation::Commit { writable: Vec::new(), is_recorded: false }));
        assert_eq!(matches!(commit, Outcome::Strong(_)), is_committed);
        run_for(&mut scene, 200, &[]);
        assert!(matches!(scene.outcome(write), Some(Outcome::Written(_))));
    }
}

#[test]
fn contended_reader_does_not_wait_for_paused_writers() {
    let (mut scene, [a, b, _]) = strong_scene(4);
    run(&mut scene, a, on_four_keys(&put_of(1)));
    let _within = begin(&mut scene, a, OtherWriters::Wait);
    let writes = [1, 2].map(|bytes| scene.strong_command(b, on_four_keys(&put_of(bytes))));
    run_for(&mut scene, 40, &[]);
    let read = scene.strong_command(b, on_four_keys(&KeyOperation::Get));
    run_for(&mut scene, 400, &[]);
    assert!(matches!(scene.outcome(read), Some(Outcome::Strong(_))));
    assert_eq!(writes.map(|write| scene.outcome(write)), [None, None]);
}

#[test]
fn queue_opens_no_attempt_for_the_keys_of_a_stalled_batch() {
    let (mut scene, [a, b, _]) = strong_scene(4);
    let within = begin(&mut scene, a, OtherWriters::Wait);
    // The first write has the locks and is paused. The second waits for them in a batch. The third stays in the queue,
    // also after `MAX_GROUP_WAIT`.
    let mut writes = Vec::new();
    let [_, with_batch, with_waiter] = [40, 40, 700].map(|ms| {
        writes.push(scene.start_strong(b, StrongCommand::new(on_four_keys(&put_of(1)), 10_000)));
        run_for(&mut scene, ms, &[]);
        [0, 1, 2, 3].map(|partition| scene.report_of(a, PartitionId(partition)).register_entries)
    });
    assert_eq!(scene.outcome(writes[1]), None);
    assert_eq!(with_waiter, with_batch);
    run(&mut scene, a, within(InteractiveOperation::Abort));
    run_for(&mut scene, 500, &[]);
    assert!(writes.into_iter().all(|write| matches!(scene.outcome(write), Some(Outcome::Strong(_)))));
}

#[test]
fn large_value_is_stored_from_the_chosen_register_only() {
    let mut scene = Scene::of(3);
    let ([a, b, c], first) = (scene.primaries(), scene.first_layout());
    let strong = Arc::new(first.with_strong_prefix(&KeyPrefix::new(b"s/")).unwrap());
    start_generation(&mut scene, a, &first, &strong);
    finish_generation(&mut scene, &strong);
    let content = Some(NewContent { value: vec![0; 100_000].into(), ..NewContent::default() });
    propose(
        &mut scene,
        a,
        Step::Write { key: Key::new("s/key").unwrap(), content, condition: Condition::Always, author: None },
    );
    scene.deliver(a, c);
    for (from, to) in [(a, b), (b, a), (a, b), (b, a)] {
        scene.flush(from);
        scene.deliver(from, to);
    }
    let is_store = |packet: &Packet| matches!(packet.message, Message::ReplicateChosen(..));
    let store = scene.lose(a, c).into_iter().find(is_store).unwrap();
    let mut other_round = store.clone();
    let Message::ReplicateChosen(stamp, _) = &mut other_round.message else { unreachable!() };
    stamp.round += 1;
    for (packet, keys) in [(other_round, [1, 0]), (store, [1, 1])] {
        scene.deliver_packet(packet);
        scene.flush(c);
        assert_eq!([b, c].map(|node| scene.key_count(node)), keys);
    }
}

fn start_traced(scene: &mut Scene, at: NodeId, operation: StrongOperation) -> u64 {
    scene.start_strong(at, StrongCommand { operation, timeout_ms: 2_000, explain: Explain::Yes })
}

fn trace_of(scene: &mut Scene, request: u64) -> Explanation {
    scene.settle();
    let (outcome, trace) = scene.outcome(request).unwrap().split_explanation();
    assert!(!matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
    trace.unwrap()
}

fn count(trace: &Explanation, kind: &CallKind) -> usize {
    trace.calls.iter().filter(|call| call.kind == *kind).count()
}

#[test]
fn trace_of_a_strong_write_includes_the_rounds_of_its_proposer() {
    let (mut scene, [a, b, c]) = strong_scene(1);
    scene.down(c, a);
    let request = scene.command(c, put("s/k", "v").with(|options| options.explain = Explain::Yes));
    let trace = trace_of(&mut scene, request);
    let rounds: Vec<_> = (trace.calls.chunk_by(|a, b| a.round == b.round))
        .map(|calls| (calls[0].round.unwrap().sender, calls[0].kind.clone(), calls.len()))
        .collect();
    let write = CallKind::Propose("write".into());
    assert_eq!(rounds, [(c, write, 1), (b, CallKind::Prepare, 3), (b, CallKind::State, 1), (b, CallKind::Accept, 3)]);
    assert!(trace.calls.iter().filter(|call| call.result == CallResult::Stored).count() >= 2);
}

#[test]
fn trace_omits_the_other_keys_of_a_batch() {
    let (mut scene, [a, ..]) = strong_scene(1);
    let writes = ["s/a", "s/b", "s/c"].map(|key| scene.command(a, put(key, "v").with(|o| o.explain = Explain::Yes)));
    for request in writes {
        let trace = trace_of(&mut scene, request);
        assert_eq!([CallKind::State, CallKind::Accept].map(|kind| count(&trace, &kind)), [1, 3]);
    }
    // The last two reads wait for the first, and then form a batch, which reads each key twice.
    scene.strong_command(a, on_four_keys(&KeyOperation::Get));
    let reads = ["s/a", "s/b"].map(|key| {
        let then = vec![(Key::new(key).unwrap(), KeyOperation::Get)];
        start_traced(
            &mut scene,
            a,
            StrongOperation::Execute(Transaction {
                comparisons: Vec::new(),
                then,
                otherwise: Vec::new(),
                idempotency: None,
                author: None,
            }),
        )
    });
    assert_eq!(reads.map(|request| count(&trace_of(&mut scene, request), &CallKind::State)), [6, 6]);
}

#[test]
fn trace_of_a_large_transaction_is_bounded_and_keeps_its_steps() {
    let (mut scene, [_, b, _]) = strong_scene(4);
    let then = (0..10).map(|number| (Key::new(format!("s/{number}")).unwrap(), KeyOperation::Delete)).collect();
    let request = start_traced(
        &mut scene,
        b,
        StrongOperation::Execute(Transaction {
            comparisons: Vec::new(),
            then,
            otherwise: Vec::new(),
            idempotency: None,
            author: None,
        }),
    );
    let trace = trace_of(&mut scene, request);
    assert_eq!(["lock", "commit"].map(|step| count(&trace, &CallKind::Propose(step.into()))), [10, 1]);
    assert!(trace.calls.len() <= Explanation::MAX_CALLS && count(&trace, &CallKind::Accept) > 0);
}

/// Six nodes, on which the keys under `s/` are strong and have partition keys.
struct Rooms {
    scene: Scene,
    layout: Arc<Layout>,
    /// The owners of `s/a/`, and the other nodes.
    owners: Vec<NodeId>,
    others: Vec<NodeId>,
}

impl Rooms {
    fn new() -> Rooms {
        let mut scene = Scene::new(8, &[1; 6]);
        let first = scene.first_layout();
        let partition_keys = PartitionKeys::new(vec![PartitionRule { prefix: KeyPrefix::new("s/"), segments: 1 }]);
        let layout = Arc::new(Layout { partition_keys, ..first.with_strong_prefix(&KeyPrefix::new("s/")).unwrap() });
        let both =
            LiveLayouts { versions: vec![Arc::clone(&first), Arc::clone(&layout)], ..LiveLayouts::single(first) };
        for layouts in [both, LiveLayouts::single(Arc::clone(&layout))] {
            layout.nodes.iter().for_each(|node| scene.set_layouts(node.id, layouts.clone()));
            run_for(&mut scene, 400, &[]);
        }
        let owners = layout.primaries(layout.partitioning.of(&Key::new("s/a").unwrap())).to_vec();
        let others = layout.nodes.iter().map(|node| node.id).filter(|node| !owners.contains(node)).collect();
        Rooms { scene, layout, owners, others }
    }

    fn key(&self, key: &str) -> Key {
        self.layout.place(Key::new(key).unwrap())
    }

    fn on_keys(&self, keys: &[&str], operation: &KeyOperation) -> StrongOperation {
        let then = keys.iter().map(|key| (self.key(key), operation.clone())).collect();
        StrongOperation::Execute(Transaction { then, ..Transaction::default() })
    }

    /// Runs an operation at an owner of `s/a/`, while the messages of `cut_off` are lost.
    fn run(&mut self, operation: StrongOperation, cut_off: &[NodeId]) -> Outcome {
        let request = self.scene.strong_command(self.owners[0], operation);
        self.scene.settle_without(cut_off);
        self.scene.outcome(request).unwrap()
    }
}

pub(super) fn begin_of(exclusive: Option<&str>) -> StrongOperation {
    let exclusive = exclusive.map(|prefix| (KeyPrefix::new(prefix), OtherWriters::Fail));
    StrongOperation::Begin {
        credential: String::new(),
        user: String::new(),
        ttl_ms: 60_000,
        exclusive,
        prefetch: Vec::new(),
    }
}

pub(super) fn within(begun: &Outcome, operation: InteractiveOperation) -> StrongOperation {
    let Outcome::Strong(StrongOutcome::Begun(id)) = begun else { panic!("{begun:?}") };
    StrongOperation::Continue(InteractiveRequest { id: *id, user: None, operation })
}

#[test]
fn interactive_transactions_use_all_shards_and_share_one_limit() {
    let (mut scene, [a, b, c]) = strong_scene_with_shards(4, [3, 4, 5]);
    let begun: Vec<_> = (0..MAX_OPEN_TRANSACTIONS).map(|_| run(&mut scene, NodeId(2), begin_of(None))).collect();
    assert_eq!(run(&mut scene, NodeId(2), begin_of(None)), Outcome::Failed(TransactionError::TooManyOpen.into()));
    for (begun, node) in begun.iter().zip([a, b, c].repeat(8)) {
        let abort = within(begun, InteractiveOperation::Abort);
        assert_eq!(run(&mut scene, node, abort), Outcome::Strong(StrongOutcome::Depth(0)));
    }
    let Outcome::Strong(StrongOutcome::Open(open)) = run(&mut scene, a, StrongOperation::ListOpen) else { panic!() };
    assert_eq!(open.len(), MAX_OPEN_TRANSACTIONS - 24);
    assert_eq!(open.iter().map(|open| open.id.number % 4).collect::<BTreeSet<_>>().len(), 4);
}

fn locked(prefix: &str) -> Outcome {
    Outcome::Failed(TransactionError::Locked(KeyPrefix::new(prefix)).into())
}

#[test]
fn transactions_within_a_partition_key_need_only_its_owners() {
    let mut rooms = Rooms::new();
    let (others, proposer) = (rooms.others.clone(), rooms.owners[0]);
    for exclusive in [None, Some("s/a/")] {
        let begun = rooms.run(begin_of(exclusive), &others);
        for key in ["s/a/1", "s/a/2"] {
            rooms.run(within(&begun, InteractiveOperation::Apply(rooms.key(key), put_of(1))), &others);
        }
        let before = rooms.scene.event_count(proposer, NodeEvent::StrongRoundChosen);
        let commit =
            within(&begun, InteractiveOperation::Commit { writable: vec![KeyPrefix::default()], is_recorded: false });
        assert_eq!(rooms.run(commit, &others), Outcome::Strong(StrongOutcome::Depth(0)));
        if exclusive.is_none() {
            assert_eq!(rooms.scene.event_count(proposer, NodeEvent::StrongRoundChosen), before + 1);
        }
    }
    // A write in every exchange of messages keeps the two passes of a snapshot from agreeing.
    let [read, write] = [KeyOperation::Get, put_of(1)].map(|operation| rooms.on_keys(&["s/a/1", "s/a/2"], &operation));
    let read = start_traced(&mut rooms.scene, rooms.owners[1], read);
    for _ in 0..12 {
        rooms.scene.strong_command(proposer, write.clone());
        exchange(&mut rooms.scene, &rooms.owners);
    }
    let trace = format!("{:?}", trace_of(&mut rooms.scene, read));
    assert!(trace.contains("Propose") && !trace.contains("Forward"), "{trace}");
}

fn exchange(scene: &mut Scene, nodes: &[NodeId]) {
    for from in nodes {
        scene.flush(*from);
        nodes.iter().for_each(|to| scene.deliver(*from, *to));
    }
}

#[test]
fn exclusive_transactions_on_a_partition_key_and_on_its_namespace_exclude_each_other() {
    let mut rooms = Rooms::new();
    for (held, refused) in [("s/a/", "s/"), ("s/", "s/a/"), ("s/a/", "s/a/b"), ("s/b/c", "s/b/"), ("s/b/", "s/b")] {
        let begun = rooms.run(begin_of(Some(held)), &[]);
        assert_eq!(rooms.run(begin_of(Some(refused)), &[]), locked(held));
        rooms.run(within(&begun, InteractiveOperation::Abort), &[]);
    }
}

#[test]
fn transaction_with_its_record_elsewhere_does_not_write_an_exclusive_partition_key() {
    let mut rooms = Rooms::new();
    let keys = ["s/0/1", "s/a/1"];
    assert_ne!(rooms.layout.partitioning.of(&rooms.key(keys[0])), rooms.layout.partitioning.of(&rooms.key(keys[1])));
    let increment = rooms.on_keys(&keys, &KeyOperation::Increment { by: 1, ttl_ms: None });
    let read = rooms.on_keys(&keys[1..], &KeyOperation::Get);
    let record_owners = rooms.layout.primaries(rooms.layout.partitioning.of(&rooms.key(keys[0])));
    let coordinator = *rooms.others.iter().find(|node| **node != record_owners[0]).unwrap();
    let mut rest = [rooms.owners.clone(), rooms.others.clone()].concat();
    rest.retain(|node| *node != coordinator);
    // The coordinator stalls at each stage in turn, while the exclusive transaction begins.
    for stage in 0..4 {
        let write = rooms.scene.strong_command(coordinator, increment.clone());
        for _ in 0..stage {
            rest.iter().for_each(|node| rooms.scene.deliver(coordinator, *node));
            (0..8).for_each(|_| exchange(&mut rooms.scene, &rest));
            rest.iter().for_each(|node| rooms.scene.deliver(*node, coordinator));
        }
        let delayed: Vec<_> = rest.iter().flat_map(|node| rooms.scene.lose(coordinator, *node)).collect();
        let begun = rooms.run(begin_of(Some("s/a/")), &[]);
        let before = rooms.run(read.clone(), &[]);
        delayed.into_iter().for_each(|packet| rooms.scene.deliver_packet(packet));
        run_for(&mut rooms.scene, 100, &[]);
        assert_eq!(rooms.run(read.clone(), &[]), before, "stage {stage}");
        assert_eq!(rooms.scene.outcome(write) == Some(locked("s/a/")), stage < 3, "stage {stage}");
        rooms.run(within(&begun, InteractiveOperation::Abort), &[]);
        // The keys count as contended for a while.
        run_for(&mut rooms.scene, 1_600, &[]);
    }
}

#[test]
fn idempotent_transaction_applies_once_until_its_record_expires() {
    for partitions in [1, 4] {
        let (mut scene, nodes) = strong_scene(partitions);
        let partitioning = scene.first_layout().partitioning;
        let increment = |fingerprint: u8| {
            let operation = on_four_keys(&KeyOperation::Increment { by: 1, ttl_ms: None });
            let StrongOperation::Execute(mut transaction) = operation else { unreachable!() };
            let key = IdempotencyKey { id: [0; 32], fingerprint: [fingerprint; 32], claim: None, is_automatic: false };
            transaction.idempotency =
                Idempotency::of_keys(key, &Vec::from_iter(transaction.client_keys()), partitioning);
            StrongOperation::Execute(transaction)
        };
        let requests = nodes.map(|node| scene.strong_command(node, increment(1)));
        run_for(&mut scene, 1_000, &[]);
        let first = scene.outcome(requests[0]).unwrap();
        assert!(requests.iter().all(|request| scene.outcome(*request).unwrap() == first));
        let reused = scene.strong_command(nodes[1], increment(2));
        run_for(&mut scene, 200, &[]);
        assert_eq!(scene.outcome(reused), Some(Outcome::Failed(TransactionError::IdempotencyKeyReused.into())));
        assert_eq!(values(&scene.run(nodes[2], get("s/a"))), ["1"]);
        let keys: usize = partitioning.all().map(|partition| scene.report_of(nodes[0], partition).keys).sum();
        assert_eq!(keys, 4);

        scene.set_wall_clock(WallTime(scene.wall_clock().0 + IDEMPOTENCY_RECORD_TTL_MS));
        run_for(&mut scene, 5_000, &[]);
        let expired: usize = nodes.iter().map(|node| scene.event_count(*node, NodeEvent::VersionExpired)).sum();
        assert!(expired > 0);
        scene.strong_command(nodes[1], increment(2));
        run_for(&mut scene, 200, &[]);
        assert_eq!(values(&scene.run(nodes[2], get("s/a"))), ["2"]);
    }
}

#[test]
fn recorded_commit_is_found_or_fenced_without_the_node_of_its_transaction() {
    let (mut scene, [a, b, c]) = strong_scene(4);
    let [committed, fenced] = ["s/committed", "s/fenced"].map(|key| {
        let begun = run(&mut scene, c, begin_of(None));
        run(&mut scene, c, within(&begun, InteractiveOperation::Apply(Key::new(key).unwrap(), put_of(1))));
        within(&begun, InteractiveOperation::Commit { writable: vec![KeyPrefix::default()], is_recorded: true })
    });
    let success = Outcome::Strong(StrongOutcome::Depth(0));
    assert_eq!(run(&mut scene, c, committed.clone()), success);

    [a, b].into_iter().for_each(|node| scene.down(node, c));
    let repeats = [committed.clone(), fenced.clone()].map(|commit| scene.strong_command(a, commit));
    run_for(&mut scene, 1_000, &[c]);
    let not_found = Outcome::Failed(TransactionError::NotFound.into());
    assert_eq!(repeats.map(|request| scene.outcome(request).unwrap()), [success, not_found.clone()]);

    [a, b].into_iter().for_each(|node| scene.up(node, c));
    let delayed = scene.strong_command(c, fenced);
    run_for(&mut scene, 2_000, &[]);
    assert_eq!(scene.outcome(delayed), Some(not_found));
    assert!(values(&scene.run(a, get("s/fenced"))).is_empty());

    // The sizes for quotas are requested first, and must not wait for a frozen node either.
    let StrongOperation::Continue(commit) = committed.clone() else { unreachable!() };
    let sizes = InteractiveRequest { operation: InteractiveOperation::ListSizesOrFence, ..commit };
    let request = scene.strong_command(a, StrongOperation::Continue(sizes));
    run_for(&mut scene, 400, &[c]);
    assert_eq!(scene.outcome(request), Some(Outcome::Strong(StrongOutcome::Depth(0))));

    scene.set_wall_clock(WallTime(scene.wall_clock().0 + IDEMPOTENCY_RECORD_TTL_MS));
    let after_expiry = scene.strong_command(a, committed);
    run_for(&mut scene, 1_000, &[c]);
    assert!(matches!(scene.outcome(after_expiry), Some(Outcome::Failed(Failure::OutcomeUnknown { .. }))));
}
