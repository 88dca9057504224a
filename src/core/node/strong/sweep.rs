//! Finds work that is left in the local registers, and finishes it: voters to change, pending writes, and the locks
//! and records of abandoned transactions.
//!
//! Every owner sweeps its own copy of each register. A lease is measured with the local monotonic clock, from the time
//! at which this node first saw the record in its current state, so wall clocks do not affect it.

use super::consensus::acceptor::{is_vote_missing, may_vote};
use super::consensus::executor::{Executor, Io, lock};
use super::consensus::request::Request;
use super::consensus::voters::has_lasting_voter_id;
use super::transaction::commit;
use super::transaction::exclusive::PrefixReleaser;
use crate::node::context::{Context, Timer, transfer_time};
use crate::node::local::LocalStore;
use crate::replication::{RecordStep, Step};
use dunlin_model::base::limits::TRANSACTION_LEASE;
use dunlin_model::base::{Key, Time};
use dunlin_model::register::{Attempt, Decision, Register, RegisterVote, TransactionRecord};
use dunlin_model::ring::PartitionId;
use futures_util::FutureExt;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Time between two scans while any register has work left.
const INTERVAL: Duration = Duration::from_millis(100);

/// Pending writes, locks and decided records normally disappear within milliseconds. They are left alone for this long.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Time limit of each step of a job, and the time until the job is repeated.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of jobs in progress, divided among a node's shards. Without a limit, a slow node would get the
/// repeated steps of all partitions faster than it serves them, and every round would time out.
const MAX_RUNNING_JOBS: usize = 128;

/// The smallest share of a shard, so that a few jobs that time out do not block the others.
const MIN_JOBS_PER_SHARD: usize = 8;

/// Changing the voters of a register takes up to this many round trips.
const VOTER_ROUND_TRIPS: u32 = 8;

/// The unfinished work that one shard has observed.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The time at which to act on each subject.
    due: BTreeMap<Subject, Time>,
    /// Each job in progress holds a clone.
    running: Arc<()>,
    voter_jobs: Arc<Mutex<VoterJobs>>,
}

/// Limits how many registers change their voters at once. A layout change affects all of them, and their rounds would time
/// out and preempt each other if a node could not keep up.
#[derive(Debug, Default)]
struct VoterJobs {
    running: usize,
    /// The limit, minus [`MIN_JOBS_PER_SHARD`]. It grows with each quick job, and is halved by each slow one.
    extra: usize,
}

/// Identifies unfinished work. Progress changes the identity, which restarts the wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Voters(PartitionId),
    /// The lowest pending revision of a partition.
    Pending(PartitionId, u64),
    Locks(Attempt),
    /// An open record with its number of renewals.
    Open(Attempt, u64),
    Decided(Attempt),
}

/// Background work. A failure is not reported, because the next scan finds the same work again.
#[derive(Debug)]
pub(super) enum Job {
    Step(PartitionId, Box<Step>),
    /// The locks of an attempt by partition and key. A prefix lock has no key.
    Resolve(Attempt, Vec<(PartitionId, Option<Key>)>),
    /// Releases the locks of a committed attempt, and removes its record.
    Finish(Attempt),
}

/// The work that one scan has found, each with the time to wait before acting on it.
type Found = BTreeMap<Subject, (Duration, Job)>;

impl Sweep {
    /// Ensures that a scan runs soon.
    pub(super) fn schedule(cx: &mut Context) {
        cx.timers.set_if_unset(cx.now.time + INTERVAL, Timer::StrongSweep);
    }

    /// Starts the jobs that are due, those that have waited longest first.
    pub(super) fn scan(
        &mut self,
        cx: &mut Context,
        store: &LocalStore,
        executor: &mut Executor,
        releaser: &PrefixReleaser,
    ) {
        // The registers on a stalled disk miss the renewals of leases.
        if cx.disk.is_stalled() {
            self.due.clear();
            return Self::schedule(cx);
        }
        let mut found = Found::new();
        let blank = RegisterVote::default();
        for partition in cx.owned_partitions().into_iter().filter(|partition| may_vote(cx, store, *partition)) {
            let vote = store.get(partition).map_or(&blank, |replica| &replica.table().vote);
            // The first votes of a new cluster are not durable yet, and its owners would all propose to add themselves.
            let pending = store.get(partition).map_or(&blank, |replica| replica.pending_vote());
            if needs_voter_change(cx, store, partition, pending) {
                found
                    .insert(Subject::Voters(partition), (Duration::ZERO, Job::Step(partition, Box::new(Step::Enroll))));
            }
            if let Some(register) = &vote.accepted {
                find_work(cx, partition, register, &mut found);
            }
        }
        let now = cx.now.time;
        let mut due = Vec::new();
        // Both maps are sorted, so one pass replaces a lookup for each busy partition.
        let mut known = std::mem::take(&mut self.due).into_iter().peekable();
        let mut times = Vec::with_capacity(found.len());
        for (subject, (delay, job)) in found {
            while known.next_if(|(finished, _)| *finished < subject).is_some() {}
            let at = known.next_if(|(other, _)| *other == subject).map_or(now + delay, |(_, at)| at);
            times.push((subject, at));
            if at <= now {
                due.push((at, subject, job));
            }
        }
        self.due = times.into_iter().collect();
        // A layout change can affect every partition at once, and must not delay the end of a lease.
        due.sort_by_key(|(at, subject, _)| (matches!(subject, Subject::Voters(_)), *at));
        let limit = (MAX_RUNNING_JOBS / cx.me.shards).max(MIN_JOBS_PER_SHARD);
        let others = due.iter().filter(|(_, subject, _)| !matches!(subject, Subject::Voters(_))).count();
        let allowed = others + lock(&self.voter_jobs).free();
        due.truncate(limit.saturating_sub(Arc::strong_count(&self.running) - 1).min(allowed));
        self.due.extend(due.iter().map(|(_, subject, _)| (*subject, now + TIMEOUT)));
        if !self.due.is_empty() {
            Self::schedule(cx);
        }
        executor.enter(cx, |io| {
            for (_, subject, job) in due {
                let running = Arc::clone(&self.running);
                let job = job.run(io.clone(), releaser.clone()).map(move |()| drop(running));
                match subject {
                    Subject::Voters(_) => io.spawn(VoterJobs::count(&self.voter_jobs, io, job)),
                    _ => io.spawn(job),
                }
            }
        });
    }
}

impl VoterJobs {
    fn free(&self) -> usize {
        (MIN_JOBS_PER_SHARD + self.extra).saturating_sub(self.running)
    }

    /// Counts `job` as running until it completes, and adjusts the limit to its duration.
    fn count<F: Future>(jobs: &Arc<Mutex<VoterJobs>>, io: &Io, job: F) -> impl Future<Output = ()> + use<F> {
        let jobs = Arc::clone(jobs);
        let io = io.clone();
        let slow_at = io.after(GRACE_PERIOD + io.view().farthest_site() * VOTER_ROUND_TRIPS);
        lock(&jobs).running += 1;
        job.map(move |_| {
            let mut jobs = lock(&jobs);
            jobs.running -= 1;
            jobs.extra = if io.now().time < slow_at { MAX_RUNNING_JOBS.min(jobs.extra + 1) } else { jobs.extra / 2 };
        })
    }
}

/// Returns whether this node is a newest owner whose register has the wrong voters, or a leaving owner without its vote,
/// and a proposer could change that. The result can only change with a vote or the view.
fn needs_voter_change(cx: &Context, store: &LocalStore, partition: PartitionId, vote: &RegisterVote) -> bool {
    let layouts = &cx.view.layouts;
    let me = cx.me.node;
    let owners = layouts.newest().primaries(partition);
    if !owners.contains(&me) {
        return cx.is_primary(partition) && is_vote_missing(cx, store, partition);
    }
    if vote.is_handed_over(me, layouts.newest(), partition) {
        return false;
    }
    let all_up = owners.iter().all(|owner| cx.view.is_up(*owner));
    let register = vote.accepted.as_ref();
    let is_new_generation =
        register.is_none_or(|register| register.head.generation() < layouts.newest().strong_generation());
    if is_new_generation && layouts.oldest().strong_generation() != layouts.newest().strong_generation() {
        return all_up;
    }
    let has_dead_voter =
        register.is_some_and(|found| found.head.voters.keys().any(|node| layouts.declared_dead(*node)));
    // The new owners cannot become voters until all nodes have acknowledged their layout, which may take days.
    let may_join = has_lasting_voter_id(layouts, partition, me) && !vote.is_voter(me, layouts.newest());
    (all_up && layouts.is_settled()) || has_dead_voter || may_join
}

fn find_work(cx: &Context, partition: PartitionId, register: &Register, found: &mut Found) {
    if let Some(oldest) = register.pending.values().filter_map(|write| write.dots.dots().next()).min() {
        // Later owners wait longer, so that one flush normally suffices.
        let rank = cx.replicas(partition).iter().position(|node| *node == cx.me.node).unwrap_or_default();
        let job = Job::Step(partition, Box::new(Step::Flush));
        let delay = GRACE_PERIOD * (1 + rank as u32) + transfer_time(register.bytes() * register.head.voters.len());
        found.insert(Subject::Pending(partition, oldest.counter), (delay, job));
    }
    let key_locks = register.locks.iter().map(|(key, held)| (held.attempt, Some(key.clone())));
    for (attempt, key) in key_locks.chain(register.prefix_locks.keys().map(|attempt| (*attempt, None))) {
        let entry = found.entry(Subject::Locks(attempt)).or_insert((GRACE_PERIOD, Job::Resolve(attempt, Vec::new())));
        if let (_, Job::Resolve(_, locks)) = entry {
            locks.push((partition, key));
        }
    }
    found.extend(register.records.iter().map(|(attempt, record)| match record {
        TransactionRecord::Open { renewals } => {
            let abort = Job::Step(partition, Box::new(Step::Record(*attempt, RecordStep::Abort)));
            (Subject::Open(*attempt, *renewals), (TRANSACTION_LEASE, abort))
        }
        TransactionRecord::Decided(_) => (Subject::Decided(*attempt), (GRACE_PERIOD, Job::Finish(*attempt))),
    }));
}

impl Job {
    pub(super) async fn run(self, io: Io, releaser: PrefixReleaser) {
        let request = Request::new(&io, 2 * TIMEOUT);
        match self {
            Job::Step(partition, step) => _ = request.step(partition, *step).await,
            Job::Resolve(attempt, locks) => {
                let Ok(record @ (None | Some(TransactionRecord::Decided(_)))) =
                    request.record(attempt, RecordStep::Get).await
                else {
                    return;
                };
                releaser.release(
                    &io,
                    attempt,
                    locks.iter().filter(|(_, key)| key.is_none()).map(|(partition, _)| *partition),
                );
                let mut changes = Decision::from_iter(locks.into_iter().filter_map(|(_, key)| Some((key?, None))));
                changes.extend(record.map(TransactionRecord::into_decision).unwrap_or_default());
                _ = commit::release(&request, attempt, changes).await;
            }
            // The local register may never have been chosen, so its decision proves nothing (release rule).
            Job::Finish(attempt) => {
                if let Ok(Some(TransactionRecord::Decided(decision))) = request.record(attempt, RecordStep::Get).await {
                    commit::finish(&io, attempt, decision).await;
                }
            }
        }
    }
}
