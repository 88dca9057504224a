//! Clients that use strong keys: single reads and writes, listings, and one-shot and interactive transactions.

use super::generator::ClientRequest;
use super::strong_keys::{AcceptedRevisions, STRONG_PREFIX, StrongKeys, hash_of};
use crate::checkers::{MajorityLoss, ObservedTransaction, ValueId, Violation};
use crate::config::{Fault, RunConfig, STRONG_GROUP, StrongWorkload, pick};
use dunlin_core::replication::{
    Command, Comparison, Condition, Explain, Failure, Idempotency, IdempotencyKey, InteractiveOperation,
    InteractiveRequest, KeyOperation, ListCommand, Operation, Options, OtherWriters, Outcome, StrongCommand,
    StrongOperation, StrongOutcome, Transaction, TransactionError, TransactionId,
};
use dunlin_model::base::{Key, KeyPrefix, Random, Time};
use dunlin_model::ring::Partitioning;
use dunlin_store::{KeyQuery, PageEnd};
use std::collections::BTreeMap;
use std::time::Duration;

/// The TTL of interactive transactions in milliseconds.
const TRANSACTION_TTL_MS: u64 = 4_000;

/// The maximum padding of a value. Registers of this size are flushed immediately.
const MAX_PADDING: usize = 40_000;

/// How often a client repeats a transaction that has an idempotency key.
const MAX_REPEATS: u32 = 4;

/// The clients of strong keys. Each has one job at a time, which may take several requests.
pub(super) struct StrongClients {
    settings: StrongWorkload,
    random: Random,
    keys: StrongKeys,
    remaining: usize,
    partitioning: Partitioning,
    /// False if clock jumps can expire idempotency records, or a lost majority can lose them.
    keeps_records: bool,
    /// The job of each client that is between two of its requests.
    continuing: BTreeMap<usize, Job>,
    /// The client, job and start of each request in flight.
    in_flight: BTreeMap<u64, (usize, Job, Time)>,
}

enum Job {
    Get(usize),
    /// A write with the value that its condition expects, if it has one.
    Write(usize, ValueId, Option<ValueId>),
    OneShot(OneShot),
    Idempotent(Box<Idempotent>),
    /// A listing with its start and the keys found so far. It first requests the unstored keys.
    List(Option<(Time, Vec<Key>)>),
    Interactive(Box<Interactive>),
}

/// Each branch reads all keys and then writes some.
struct OneShot {
    keys: Vec<usize>,
    comparisons: Vec<(usize, ValueId)>,
    then: Vec<(usize, ValueId)>,
    otherwise: Vec<(usize, ValueId)>,
}

/// A one-shot transaction with an idempotency key. All its requests together are one operation of the history.
struct Idempotent {
    job: OneShot,
    command: StrongCommand,
    start: Time,
    repeats: u32,
}

/// A client's own model of its interactive transaction.
#[derive(Default)]
struct Interactive {
    id: Option<TransactionId>,
    exclusive: Option<&'static str>,
    /// When the first request was sent, and when its response arrived.
    requested_at: Time,
    begun_at: Time,
    steps_left: u64,
    reads: BTreeMap<usize, ValueId>,
    /// All writes that are visible at each level.
    levels: Vec<BTreeMap<usize, ValueId>>,
    last: Sent,
    /// When the first commit request was sent.
    committing: Option<Time>,
    /// Whether the commit writes an idempotency record.
    is_recorded: bool,
}

#[derive(Debug, Clone, Copy, Default)]
enum Sent {
    #[default]
    Start,
    Get(usize),
    Write(usize, ValueId),
    Begin,
    Rollback,
    Commit,
}

/// Traces some requests, which must not change their outcomes.
fn explain(request: u64) -> Explain {
    if request.is_multiple_of(4) { Explain::Yes } else { Explain::No }
}

fn strong(operation: StrongOperation) -> ClientRequest {
    ClientRequest::Strong(StrongCommand::new(operation, Options::default().timeout_ms))
}

impl StrongClients {
    pub(super) fn new(config: &RunConfig, random: Random) -> Option<Self> {
        let settings = config.strong?;
        let keys = StrongKeys::new(config, settings.keys, config.expiring / 2.0, config.padding.min(MAX_PADDING));
        let (continuing, in_flight) = Default::default();
        let partitioning = Partitioning::new(config.partitions).expect("the number of partitions is valid");
        let keeps_records = !config.faults.contains(&Fault::ClockJump);
        Some(Self {
            settings,
            random,
            keys,
            remaining: settings.operations,
            partitioning,
            keeps_records,
            continuing,
            in_flight,
        })
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.remaining == 0
    }

    /// Adds the reads of a listing or a backup to the history.
    pub(super) fn record(&mut self, transaction: ObservedTransaction) {
        self.keys.record(transaction);
    }

    pub(super) fn owns(&self, request: u64) -> bool {
        self.in_flight.contains_key(&request)
    }

    pub(super) fn keys_in_use(&self) -> std::ops::Range<usize> {
        self.keys.in_use()
    }

    pub(super) fn on_cluster_restore(&mut self) {
        self.keys.on_cluster_restore();
        std::mem::take(&mut self.continuing).into_values().for_each(|job| self.give_up(job, Time::default()));
    }

    pub(super) fn on_majority_lost(&mut self, loss: MajorityLoss) {
        self.keys.on_majority_lost(loss);
        self.keeps_records = false;
    }

    pub(super) fn on_takeover(&mut self, accepted: AcceptedRevisions) {
        self.keys.on_takeover(accepted);
    }

    /// Returns the next request of `client`.
    pub(super) fn next(&mut self, client: usize, request: u64, now: Time) -> ClientRequest {
        self.remaining = self.remaining.saturating_sub(1);
        let (job, mut next) = match self.continuing.remove(&client) {
            Some(Job::Interactive(mut transaction)) => {
                let next = self.continue_interactive(&mut transaction, now);
                (Job::Interactive(transaction), next)
            }
            Some(Job::Idempotent(repeated)) if self.keeps_records => {
                let next = ClientRequest::Strong(repeated.command.clone());
                (Job::Idempotent(repeated), next)
            }
            Some(job @ Job::Idempotent(_)) => {
                self.give_up(job, now);
                self.start_job()
            }
            Some(job) => {
                let query = KeyQuery {
                    prefix: STRONG_PREFIX.into(),
                    from: bytes::Bytes::new(),
                    limit: 1_000,
                    ..KeyQuery::default()
                };
                (job, ClientRequest::List(ListCommand { query, options: Options::default() }))
            }
            None if self.keeps_records && request.is_multiple_of(3) => self.start_idempotent_job(request, now),
            None => self.start_job(),
        };
        match &mut next {
            ClientRequest::Command(command) => command.options.explain = explain(request),
            ClientRequest::Strong(command) => command.explain = explain(request),
            _ => {}
        }
        self.in_flight.insert(request, (client, job, now));
        next
    }

    /// Returns a read of `key`, or a transaction on all keys, for the final checks.
    pub(super) fn final_request(
        &mut self,
        key: Option<usize>,
        client: usize,
        request: u64,
        now: Time,
    ) -> ClientRequest {
        let (job, next) = match key {
            Some(key) => (Job::Get(key), self.command(key, Operation::Get)),
            None => self.one_shot(self.keys.in_use().collect()),
        };
        self.in_flight.insert(request, (client, job, now));
        next
    }

    fn command(&self, key: usize, operation: Operation) -> ClientRequest {
        ClientRequest::Command(Command { key: self.keys.key(key), operation, options: Options::default() })
    }

    fn start_job(&mut self) -> (Job, ClientRequest) {
        let key = self.keys.pick(&mut self.random);
        if !self.random.chance(self.settings.transactions) {
            return match self.random.below(10) {
                0 => (Job::List(None), strong(StrongOperation::ListUnstored { prefix: STRONG_PREFIX.into() })),
                1..=4 => (Job::Get(key), self.command(key, Operation::Get)),
                kind => self.write(key, kind >= 8),
            };
        }
        if self.random.chance(0.7) {
            let mut keys: Vec<usize> = self.keys.in_use().collect();
            self.random.shuffle(&mut keys);
            keys.truncate(self.random.between(1, 3) as usize + 1);
            return self.one_shot(keys);
        }
        let prefix = pick(&mut self.random, &[STRONG_PREFIX, STRONG_GROUP]);
        let exclusive = self.random.chance(0.25).then_some(prefix);
        let steps_left = self.random.between(2, 7);
        let levels = vec![BTreeMap::new()];
        let transaction = Interactive { exclusive, steps_left, levels, ..Interactive::default() };
        let writers = if self.random.chance(0.5) { OtherWriters::Wait } else { OtherWriters::Fail };
        let exclusive = exclusive.map(|prefix| (KeyPrefix::new(prefix), writers));
        let prefetched = if self.random.chance(0.4) { 0.8 } else { 0.0 };
        let prefetch =
            self.keys.in_use().filter(|_| self.random.chance(prefetched)).map(|key| self.keys.key(key)).collect();
        let begin = StrongOperation::Begin {
            credential: String::new(),
            user: String::new(),
            ttl_ms: TRANSACTION_TTL_MS,
            exclusive,
            prefetch,
        };
        (Job::Interactive(Box::new(transaction)), strong(begin))
    }

    /// Like [`Self::start_job`], but a transaction gets an idempotency key.
    fn start_idempotent_job(&mut self, request: u64, start: Time) -> (Job, ClientRequest) {
        match self.start_job() {
            (Job::OneShot(job), ClientRequest::Strong(mut command)) => {
                if let StrongOperation::Execute(transaction) = &mut command.operation {
                    let mut id = [0; 32];
                    id[..8].copy_from_slice(&request.to_le_bytes());
                    if !transaction.written_keys().is_empty() {
                        let key = IdempotencyKey { id, fingerprint: id, claim: None, is_automatic: false };
                        let keys = Vec::from_iter(transaction.client_keys());
                        transaction.idempotency = Idempotency::of_keys(key, &keys, self.partitioning);
                    }
                }
                let next = ClientRequest::Strong(command.clone());
                (Job::Idempotent(Box::new(Idempotent { job, command, start, repeats: 0 })), next)
            }
            (Job::Interactive(mut transaction), next) => {
                transaction.is_recorded = true;
                (Job::Interactive(transaction), next)
            }
            other => other,
        }
    }

    fn write(&mut self, key: usize, is_conditional: bool) -> (Job, ClientRequest) {
        let (value, content) = self.keys.new_value(&mut self.random);
        let latest = self.keys.latest(key);
        let condition = match latest {
            _ if !is_conditional => Condition::Always,
            Some((_, revision)) => Condition::LiveHashIn(vec![hash_of(revision)]),
            None => Condition::Absent,
        };
        let job = Job::Write(key, value, is_conditional.then_some(latest.map(|(value, _)| value)));
        (job, self.command(key, Operation::Write { content, seen: None, condition }))
    }

    fn one_shot(&mut self, keys: Vec<usize>) -> (Job, ClientRequest) {
        let reads: Vec<_> = keys.iter().map(|key| (self.keys.key(*key), KeyOperation::Get)).collect();
        let mut transaction = Transaction {
            comparisons: Vec::new(),
            then: reads.clone(),
            otherwise: reads,
            idempotency: None,
            author: None,
        };
        let mut job = OneShot { keys: keys.clone(), comparisons: Vec::new(), then: Vec::new(), otherwise: Vec::new() };
        let may_write = self.random.chance(0.8);
        for key in keys {
            if self.random.chance(0.3) {
                let latest = self.keys.latest(key);
                let comparison = match latest {
                    Some((value, _)) if self.random.chance(0.5) => Comparison::Value(self.keys.bytes_of(value)),
                    _ => Comparison::Revision(latest.map_or(0, |(_, revision)| revision)),
                };
                transaction.comparisons.push((self.keys.key(key), comparison));
                job.comparisons.push((key, latest.map(|(value, _)| value)));
            }
            let branches =
                [(0.5, &mut job.then, &mut transaction.then), (0.2, &mut job.otherwise, &mut transaction.otherwise)];
            for (fraction, writes, operations) in branches {
                if may_write && self.random.chance(fraction) {
                    let (value, content) = self.keys.new_value(&mut self.random);
                    writes.push((key, value));
                    operations.push((self.keys.key(key), content.map_or(KeyOperation::Delete, KeyOperation::Put)));
                }
            }
        }
        // Removing the expiry must change neither the value nor the revision.
        let touched = job.keys.iter().filter(|_| may_write && self.random.chance(0.1));
        transaction.then.extend(touched.map(|key| (self.keys.key(*key), KeyOperation::Touch(None))));
        (Job::OneShot(job), strong(StrongOperation::Execute(transaction)))
    }

    fn continue_interactive(&mut self, transaction: &mut Interactive, now: Time) -> ClientRequest {
        let key = self.keys.pick(&mut self.random);
        let name = self.keys.key(key);
        let on_key = |operation| InteractiveOperation::Key(name, operation);
        let (sent, operation) = match self.random.below(5) {
            _ if transaction.steps_left == 0 => {
                transaction.committing.get_or_insert(now);
                (
                    Sent::Commit,
                    InteractiveOperation::Commit {
                        writable: vec![KeyPrefix::default()],
                        is_recorded: transaction.is_recorded,
                    },
                )
            }
            0 if transaction.levels.len() > 1 => (Sent::Rollback, InteractiveOperation::Rollback),
            0 => (Sent::Begin, InteractiveOperation::Begin),
            1 | 2 => (Sent::Get(key), on_key(Operation::Get)),
            _ => {
                let (value, content) = self.keys.new_value(&mut self.random);
                (
                    Sent::Write(key, value),
                    on_key(Operation::Write { content, seen: None, condition: Condition::Always }),
                )
            }
        };
        transaction.last = sent;
        transaction.steps_left = transaction.steps_left.saturating_sub(1);
        let id = transaction.id.expect("only a transaction that has begun continues");
        strong(StrongOperation::Continue(InteractiveRequest { id, user: Some(String::new()), operation }))
    }

    /// Records the outcome of a request, which is `None` if its node has stopped. Returns its client.
    pub(super) fn on_outcome(&mut self, request: u64, outcome: Option<&Outcome>, now: Time) -> Option<usize> {
        let (client, job, start) = self.in_flight.remove(&request)?;
        let next = match (outcome, job) {
            (_, Job::Idempotent(repeated)) => self.on_idempotent_outcome(repeated, outcome, now),
            (None, Job::Interactive(transaction))
                if transaction.is_recorded && transaction.committing == Some(start) =>
            {
                Some(Job::Interactive(transaction))
            }
            (Some(Outcome::Failed(failure)), Job::Interactive(transaction)) => {
                self.on_interactive_failure(transaction, failure, start)
            }
            (Some(Outcome::Failed(failure)), _) if failure.nothing_written() => None,
            (None | Some(Outcome::Failed(_)), job) => {
                self.give_up(job, start);
                None
            }
            (Some(outcome), job) => {
                self.on_success(job, outcome, ObservedTransaction { start, end: Some(now), ..Default::default() })
            }
        };
        self.continuing.extend(next.map(|job| (client, job)));
        Some(client)
    }

    /// Repeats the transaction after a failure. Some successes are repeated too, as if their responses were lost.
    fn on_idempotent_outcome(
        &mut self,
        mut repeated: Box<Idempotent>,
        outcome: Option<&Outcome>,
        now: Time,
    ) -> Option<Job> {
        match outcome {
            Some(Outcome::Failed(failure)) if failure.nothing_written() && repeated.repeats == 0 => return None,
            Some(outcome @ Outcome::Strong(_)) if self.random.chance(0.7) => {
                let observed = ObservedTransaction { start: repeated.start, end: Some(now), ..Default::default() };
                return self.on_success(Job::OneShot(repeated.job), outcome, observed);
            }
            _ => {}
        }
        if repeated.repeats == MAX_REPEATS {
            self.give_up(Job::Idempotent(repeated), now);
            return None;
        }
        repeated.repeats += 1;
        Some(Job::Idempotent(repeated))
    }

    /// Repeats a commit with an unknown outcome once. The second response must be as accurate as the first.
    fn on_interactive_failure(&mut self, transaction: Box<Interactive>, failure: &Failure, start: Time) -> Option<Job> {
        let is_final = match failure {
            Failure::Transaction(TransactionError::Conflict) => true,
            Failure::Transaction(TransactionError::NotFound) => transaction.is_recorded,
            _ => false,
        };
        match transaction.committing {
            // A fence proves nothing if the record of the commit may be lost.
            Some(_) if transaction.is_recorded && !self.keeps_records => {
                self.give_up(Job::Interactive(transaction), start)
            }
            Some(first) if first == start && !failure.nothing_written() => return Some(Job::Interactive(transaction)),
            Some(first) if first != start && !is_final => self.give_up(Job::Interactive(transaction), start),
            _ => {}
        }
        None
    }

    /// Records the writes of a job whose outcome stays unknown.
    fn give_up(&mut self, job: Job, start: Time) {
        let unknown = |start, reads, writes: Vec<(usize, ValueId)>| {
            let writes = writes.into_iter().map(|(key, value)| (key, value, None)).collect();
            ObservedTransaction { start, end: None, reads, writes }
        };
        match job {
            Job::Get(_) | Job::List(_) => {}
            Job::Idempotent(repeated) => self.give_up(Job::OneShot(repeated.job), repeated.start),
            Job::Write(key, value, expected) => {
                let reads = expected.map(|expected| (key, expected)).into_iter().collect();
                self.keys.record(unknown(start, reads, vec![(key, value)]));
            }
            Job::OneShot(OneShot { comparisons, then, otherwise, .. }) => {
                self.keys.record(unknown(start, comparisons, then));
                self.keys.record(unknown(start, Vec::new(), otherwise));
            }
            Job::Interactive(mut transaction) => {
                if let Some((start, writes)) = transaction.committing.zip(transaction.levels.pop()) {
                    self.keys.record(unknown(
                        start,
                        transaction.reads.into_iter().collect(),
                        writes.into_iter().collect(),
                    ));
                }
            }
        }
    }

    /// Completes `observed` from the outcome, and records it. Returns the job if it needs another request.
    fn on_success(&mut self, job: Job, outcome: &Outcome, mut observed: ObservedTransaction) -> Option<Job> {
        match (job, outcome) {
            (Job::Get(key), _) => observed.reads.push((key, self.keys.value_read(key, outcome))),
            (Job::Write(key, _, expected), Outcome::PreconditionFailed { live_hash }) => {
                let found = self.keys.with_live_hash(key, *live_hash);
                if found.is_some_and(|value| !self.keys.is_renumbered(value)) && found == expected {
                    self.keys.fail(format!("a condition on key {key} failed although its value was {found:?}"));
                }
                observed.reads.extend(found.map(|value| (key, value)));
            }
            (Job::Write(key, value, expected), _) => {
                observed.reads.extend(expected.map(|expected| (key, expected)));
                observed.writes.push((key, value, Some(self.keys.revision_written(key, value, outcome))));
            }
            (Job::OneShot(job), Outcome::Strong(StrongOutcome::Executed { succeeded, results })) => {
                let (reads, writes) = results.split_at(job.keys.len());
                observed.reads =
                    job.keys.iter().zip(reads).map(|(k, read)| (*k, self.keys.value_read(*k, read))).collect();
                let values_match = job.comparisons.iter().all(|comparison| observed.reads.contains(comparison));
                let may_fail = job.comparisons.iter().any(|(_, value)| self.keys.is_renumbered(*value));
                if *succeeded != values_match && (*succeeded || !may_fail) {
                    self.keys.fail(format!("{:?} chose the wrong branch for {observed:?}", job.comparisons));
                }
                for ((key, value), write) in (if *succeeded { job.then } else { job.otherwise }).into_iter().zip(writes)
                {
                    observed.writes.push((key, value, Some(self.keys.revision_written(key, value, write))));
                }
            }
            (Job::List(None), Outcome::Strong(StrongOutcome::Keys(keys))) => {
                return Some(Job::List(Some((observed.start, keys.clone()))));
            }
            (Job::List(Some((start, unstored))), Outcome::Listed(page)) => {
                // A key that is not listed must have been absent at some time during the listing.
                for key in self.keys.in_use() {
                    let name = self.keys.key(key);
                    if page.reach == PageEnd::End && !page.keys.contains(&name) && !unstored.contains(&name) {
                        self.keys.record(ObservedTransaction { start, reads: vec![(key, None)], ..observed.clone() });
                    }
                }
                return None;
            }
            (Job::Interactive(transaction), _) => return self.on_interactive_success(transaction, outcome, &observed),
            _ => self.keys.fail(format!("unexpected outcome {outcome:?}")),
        }
        self.keys.record(observed);
        None
    }

    fn on_interactive_success(
        &mut self,
        mut transaction: Box<Interactive>,
        outcome: &Outcome,
        observed: &ObservedTransaction,
    ) -> Option<Job> {
        let mut writes = transaction.levels.pop()?;
        match (transaction.last, outcome) {
            (Sent::Start, Outcome::Strong(StrongOutcome::Begun(id))) => {
                transaction.id = Some(*id);
                transaction.begun_at = observed.end?;
                transaction.requested_at = observed.start;
            }
            (Sent::Get(key), _) => {
                let value = self.keys.value_read(key, outcome);
                match writes.get(&key) {
                    Some(own) if *own != value => self.keys.fail(format!("key {key} lost its own write {own:?}")),
                    Some(_) => {}
                    None => _ = transaction.reads.entry(key).or_insert(value),
                }
            }
            (Sent::Write(key, value), Outcome::Written(_)) => _ = writes.insert(key, value),
            (Sent::Begin, _) => transaction.levels.push(writes.clone()),
            (Sent::Rollback, _) => return Some(Job::Interactive(transaction)),
            (Sent::Commit, _) => {
                let start = transaction.committing?;
                if let Some(prefix) = transaction.exclusive {
                    self.keys.record_exclusive(prefix, transaction.begun_at, start);
                }
                // A transaction that only reads may take effect at its prefetch.
                let start = if writes.is_empty() { transaction.requested_at } else { start };
                let reads = transaction.reads.into_iter().collect();
                let writes = writes.into_iter().map(|(key, value)| (key, value, None)).collect();
                self.keys.record(ObservedTransaction { start, reads, writes, ..*observed });
                return None;
            }
            (sent, _) => self.keys.fail(format!("unexpected outcome {outcome:?} after {sent:?}")),
        }
        transaction.levels.push(writes);
        Some(Job::Interactive(transaction))
    }

    /// Checks the history of all clients. Their unfinished jobs end.
    pub(super) fn check(&mut self, clock_spread: Duration) -> Vec<Violation> {
        std::mem::take(&mut self.continuing).into_values().for_each(|job| self.give_up(job, Time::default()));
        self.keys.check(clock_spread)
    }
}
