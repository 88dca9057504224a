//! The CASPaxos proposer of one partition. It runs one round at a time, with all steps that are waiting.
//!
//! The proposer keeps its ballot until a round fails, so a round normally costs one round trip and one fsync.

use super::backoff::Backoff;
use super::batch::take_batch;
use super::edit::Edit;
use super::executor::Io;
use super::handle::{Input, ProposerHandle};
use super::holds::Holds;
use super::load::load_values;
use super::losses::Loss;
use super::proposal::Proposal;
use super::read::{self, LoadError};
use super::replicate::{Replication, Waiter};
use super::unstored::{Reservation, UnstoredBytes, keep_after_failure};
use super::voters::{
    Voters, check_majority, check_reachable, continued, first_register, has_lasting_voter_id, is_rebuildable,
    may_rebuild, next_voters, too_few_voters,
};
use crate::node::context::{NodeConfig, NodeEvent, transfer_time};
use crate::replication::{Failure, Opening, RecordStep, Step, StepResult, StrongRequest, StrongResponse};
use dunlin_model::base::{Key, Time, majority};
use dunlin_model::causal::DotSet;
use dunlin_model::register::{Register, RegisterBallot, RegisterVote, Stamp, revision_at};
use dunlin_model::ring::PartitionId;
use dunlin_store::Durability;
use futures_channel::mpsc::{UnboundedReceiver, unbounded};
use futures_util::future::{Either, pending, select};
use futures_util::{FutureExt, StreamExt};
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of steps that wait for a round. Further steps fail as overloaded.
const MAX_QUEUED_STEPS: usize = 4096;

/// Replaces [`NodeConfig::max_idle_register_bytes`] in in-memory mode, where all registers must stay small beside the limit.
const MAX_IDLE_REGISTER_BYTES_IN_MEMORY: usize = 2 << 10;

/// The longest time for which a deferred step waits for a round. The sweep waits longer.
const MAX_DEFERRAL: Duration = Duration::from_millis(600);

/// The pause between rounds while no majority is up. A new step ends it.
const NO_MAJORITY_PAUSE: Duration = Duration::from_millis(250);

/// The pause while the register is too full for any waiting step.
const FULL_REGISTER_PAUSE: Duration = Duration::from_millis(10);

/// An acceptor's vote, and the revisions that its replica has stored if it is complete.
type Promise = (RegisterVote, Option<DotSet>);

/// Why a round must run even if no step is waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Maintenance {
    None,
    Flush,
    /// The round waits for all owners, to learn their voter ids.
    ChangeVoters,
}

struct Proposer {
    io: Io,
    partition: PartitionId,
    config: NodeConfig,
    handle: ProposerHandle,
    inputs: UnboundedReceiver<Input>,
    id: u64,
    highest_ballot: RegisterBallot,
    /// The register that the next round builds on, while this proposer holds a ballot. In round 0 it is not chosen yet.
    register: Option<Arc<Register>>,
    queue: VecDeque<Proposal>,
    holds: Holds,
    unstored: UnstoredBytes,
    /// Steps without a caller, which wait for a round that is needed anyway, each until the given time.
    deferred: Vec<(Time, Step)>,
    /// Steps that were proposed under a stamp which is not known to be chosen, with their results.
    in_doubt: Vec<(Stamp, Proposal, StepResult)>,
    /// Chosen steps that wait until the voters stop changing, so that their callers do not start more work meanwhile.
    enrolling: Vec<Proposal>,
    /// The dots of pending writes that are being stored, and of those that a majority has stored.
    storing: DotSet,
    stored: DotSet,
    /// The first ballot of this proposer that found the current generation and voters, and those voters. A recovery or
    /// rebuild before it may have lost the revisions that were stored under earlier ballots.
    unchanged_since: (RegisterBallot, Voters),
    /// The acceptors of the last round.
    responders: Voters,
    maintenance: Maintenance,
    /// Whether no owner has one of the revisions, so that the next ballot must rebuild the register.
    has_lost_revision: bool,
    backoff: Backoff,
}

/// Starts the proposer of a partition. It runs for as long as the shard exists.
pub(crate) fn spawn(io: &Io, partition: PartitionId, config: NodeConfig, unstored: UnstoredBytes) -> ProposerHandle {
    let (sender, inputs) = unbounded();
    let mut proposer = Proposer {
        io: io.clone(),
        partition,
        config,
        handle: ProposerHandle(sender.clone()),
        inputs,
        id: io.random(),
        highest_ballot: RegisterBallot::default(),
        register: None,
        queue: VecDeque::new(),
        holds: Holds::default(),
        unstored,
        deferred: Vec::new(),
        in_doubt: Vec::new(),
        enrolling: Vec::new(),
        storing: DotSet::EMPTY,
        stored: DotSet::EMPTY,
        unchanged_since: Default::default(),
        responders: Voters::new(),
        maintenance: Maintenance::None,
        has_lost_revision: false,
        backoff: Backoff::default(),
    };
    // The task's memory stays allocated while it is idle. An `async fn` that takes `self` would store the proposer twice.
    io.spawn(async move { proposer.run().await });
    ProposerHandle(sender)
}

impl Proposer {
    async fn run(&mut self) {
        loop {
            while let Some(Some(input)) = self.inputs.next().now_or_never() {
                self.receive(input);
            }
            if self.maintenance != Maintenance::ChangeVoters {
                self.enrolling.drain(..).for_each(|proposal| proposal.reply(&self.io, Ok(StepResult::Done)));
            }
            let admit_at = self.holds.admit(&mut self.queue, self.io.now().time);
            if self.queue.is_empty() && self.in_doubt.is_empty() && self.maintenance == Maintenance::None {
                let io = self.io.clone();
                let due = self.deferred.first().map_or(admit_at, |(at, _)| admit_at.min(*at));
                let timer =
                    if due == Time::NEVER { Either::Left(pending()) } else { Either::Right(io.sleep_until(due)) };
                match select(self.inputs.next(), pin!(timer)).await {
                    Either::Left((Some(input), _)) => self.receive(input),
                    Either::Left((None, _)) => return,
                    Either::Right(_) if due == admit_at => {}
                    Either::Right(_) => self.maintenance = Maintenance::Flush,
                }
                continue;
            }
            self.drop_overdue();
            let waiting = self.queue.iter().chain(self.in_doubt.iter().map(|(_, proposal, _)| proposal));
            self.io = self.io.for_batch(waiting.map(|each| (each.caller.into(), || each.step.keys_to_load())));
            let began = self.io.now().time;
            if self.open_without_round().await {
                continue;
            }
            if let Err(failure) = self.run_round().await {
                self.register = None;
                self.maintenance = Maintenance::None;
                self.responders.clear();
                self.io.emit(NodeEvent::StrongRoundFailed);
                // After a rejection the steps get another round. Without a quorum, waiting would not help.
                if matches!(failure, Failure::TooFewReplicas { .. }) {
                    for proposal in std::mem::take(&mut self.queue) {
                        proposal.reply(&self.io, Err(failure.clone()));
                    }
                }
                if check_majority(&self.io.view(), self.partition).is_ok() {
                    self.io.sleep_until(self.io.jittered(self.max_pause(began))).await;
                    self.backoff.on_failure();
                    continue;
                }
                // The cause is no competitor or slow disk, so the first step after the peers return must not wait.
                self.backoff.reset();
                let io = self.io.clone();
                match select(self.inputs.next(), pin!(io.sleep_until(io.after(NO_MAJORITY_PAUSE)))).await {
                    Either::Left((Some(input), _)) => self.receive(input),
                    Either::Left((None, _)) => return,
                    Either::Right(_) => {}
                }
            }
        }
    }

    fn receive(&mut self, input: Input) {
        let queued = self.queue.len() + self.deferred.len() + self.holds.waiting();
        match input {
            Input::Submit(proposal, ..) if queued >= MAX_QUEUED_STEPS => {
                proposal.reply(&self.io, Err(Failure::Overloaded));
            }
            Input::Submit(proposal, ..) if matches!(proposal.step, Step::Record(_, RecordStep::Remove)) => {
                proposal.reply(&self.io, Ok(StepResult::Record(None)));
                self.deferred.push((self.io.after(MAX_DEFERRAL), proposal.step));
            }
            Input::Submit(proposal, promised, last_stored) => {
                // Another proposer has taken over. A round would reuse its revisions, which a forced recovery could mix up.
                self.register.take_if(|register| register.head.revision < last_stored);
                self.highest_ballot = self.highest_ballot.max(promised);
                self.queue.push_back(*proposal);
            }
            Input::Reserved(proposal) => self.queue.push_back(*proposal),
            Input::NotStored(dots) => self.storing = self.storing.difference(&dots),
            Input::Stored(ballot, _) if ballot < self.unchanged_since.0 => {}
            Input::Stored(_, dots) => {
                self.storing = self.storing.difference(&dots);
                self.stored.union(&dots);
                let max_bytes = match self.config.durability {
                    Durability::Memory => MAX_IDLE_REGISTER_BYTES_IN_MEMORY,
                    Durability::Fsync | Durability::Os => self.config.max_idle_register_bytes,
                };
                // An earlier round would log the writes that are still being stored a second time.
                if self.storing.is_empty() && self.register.as_ref().is_some_and(|found| found.bytes() > max_bytes) {
                    self.maintenance = self.maintenance.max(Maintenance::Flush);
                }
            }
        }
    }

    fn drop_overdue(&mut self) {
        let now = self.io.now().time;
        self.in_doubt.retain(|(_, proposal, _)| proposal.deadline > now);
        for proposal in std::mem::take(&mut self.queue) {
            if proposal.refuse_at > now {
                self.queue.push_back(proposal);
            } else {
                proposal.reply(&self.io, Err(Failure::Overloaded));
            }
        }
    }

    /// Returns the longest pause after a failed round that started at `began`.
    fn max_pause(&self, began: Time) -> Duration {
        let is_preempted = self.highest_ballot.proposer != self.id;
        if is_preempted {
            self.backoff.max_pause_after_preemption(self.io.now().time.since(began))
        } else {
            self.backoff.max_pause()
        }
    }

    fn phase_deadline(&self) -> Time {
        self.io.after(self.backoff.phase_timeout())
    }

    /// Runs Paxos phase 1, and returns the register to continue from (prepare rule).
    async fn prepare(&mut self) -> Result<Register, Failure> {
        let view = self.io.view();
        let layouts = &view.layouts;
        let owners = view.owners(self.partition).all();
        let generation = layouts.newest().strong_generation();
        // Before a rebuild, all owners may have forgotten the earlier ballots and revisions. The clock exceeds both.
        let is_rebuildable = is_rebuildable(layouts, self.config.durability);
        let has_lost_revision = std::mem::take(&mut self.has_lost_revision);
        let floor = if is_rebuildable { revision_at(self.io.now().wall) } else { 0 };
        let ballot = RegisterBallot {
            generation,
            number: floor.max(self.highest_ballot.number.saturating_add(1)),
            proposer: self.id,
        };
        check_majority(&view, self.partition)?;
        self.highest_ballot = ballot;
        let request = StrongRequest::Prepare(self.partition, ballot);
        let mut call = self.io.call(owners, request.clone(), self.phase_deadline());
        let mut superseded = None;
        let mut voters = Voters::new();
        let mut highest = None::<Arc<Register>>;
        let mut all_stored = Some(DotSet::EMPTY);
        while let Some((node, response)) = call.next().await {
            let Some((vote, stored)) = self.promise_in(response)? else { continue };
            voters.extend(vote.voter.map(|voter| (node, voter)));
            highest = highest.into_iter().chain(vote.accepted).max_by_key(|register| register.head.stamp);
            all_stored = all_stored.zip(stored).map(|(mut all, stored)| {
                all.union(&stored);
                all
            });
            let current = highest.as_deref().filter(|register| register.head.generation() == generation);
            if let Some(found) = current.filter(|found| found.head.has_quorum(voters.iter().map(|(n, v)| (*n, *v))))
                && !has_lost_revision
            {
                return Ok(continued(found, ballot));
            }
            // A generation starts only while the layout that introduces it is being applied, and only with promises
            // from all owners (generation rule).
            let may_start = current.is_none() && layouts.oldest().strong_generation() != generation;
            let has_all = view.owners(self.partition).living().all(|owner| voters.contains_key(&owner));
            let is_lost = is_rebuildable && may_rebuild(highest.as_deref(), &voters, layouts, self.partition);
            if let Some(stored) = &all_stored
                && (may_start || is_lost)
                && has_all
            {
                // An owner may have stored a write after its promise, and a later promise may have a register that has
                // dropped that write. It would count as lost, so ask again now that no earlier register can be accepted.
                if let (Some(found), None) = (&highest, &superseded) {
                    superseded = Some(read::superseded(&self.io, found, &voters, stored, self.phase_deadline()).await?);
                    voters = Voters::new();
                    all_stored = Some(DotSet::EMPTY);
                    call = self.io.call(owners, request.clone(), self.phase_deadline());
                    continue;
                }
                if !may_start {
                    self.io.emit(NodeEvent::RegisterRebuilt);
                }
                let key_range = (layouts.newest().partitioning, self.partition);
                let superseded = superseded.unwrap_or_default();
                let is_first = may_start && self.config.durability != Durability::Memory;
                let base_revision = if is_first { generation } else { generation.max(floor) };
                let mut register =
                    first_register(highest.as_deref(), stored, &superseded, &voters, base_revision, key_range);
                register.head.voters.retain(|node, _| layouts.newest().is_primary(self.partition, *node));
                register.head.stamp = Stamp { ballot, round: 0 };
                return Ok(register);
            }
        }
        if all_stored.is_some() && view.owners(self.partition).living().all(|owner| voters.contains_key(&owner)) {
            self.io.report_loss(&view, self.partition, Loss::Votes);
        }
        Err(too_few_voters(highest.as_deref(), &voters, owners.len()))
    }

    /// Returns the contents of a promise. Fails if the response is a rejection.
    fn promise_in(&mut self, response: StrongResponse) -> Result<Option<Promise>, Failure> {
        match response {
            StrongResponse::Promised { vote, stored } => Ok(Some((vote, stored))),
            StrongResponse::Rejected(promised) => Err(self.preempted_by(promised)),
            _ => Ok(None),
        }
    }

    fn preempted_by(&mut self, ballot: RegisterBallot) -> Failure {
        self.highest_ballot = self.highest_ballot.max(ballot);
        Failure::NotReady
    }

    /// Returns the register to build on, unless this proposer is known to need a new ballot.
    fn held_register(&self) -> Option<Arc<Register>> {
        let generation = self.io.view().layouts.newest().strong_generation();
        let is_current = |ballot: RegisterBallot| ballot >= self.highest_ballot && ballot.generation == generation;
        self.register.clone().filter(|register| is_current(register.head.stamp.ballot) && !self.has_lost_revision)
    }

    /// Returns the register to build on, and wins a new ballot first if necessary.
    async fn current_register(&mut self) -> Result<Arc<Register>, Failure> {
        if let Some(register) = self.held_register() {
            return Ok(register);
        }
        self.holds.cancel_all();
        // The box keeps this rare phase out of the task's memory.
        let register = Arc::new(self.prepare().boxed().await?);
        let head = &register.head;
        let (ballot, voters) = &self.unchanged_since;
        if (head.generation(), &head.voters) != (ballot.generation, voters) {
            self.unchanged_since = (head.stamp.ballot, head.voters.clone());
            self.storing = DotSet::EMPTY;
            self.stored = DotSet::EMPTY;
        }
        self.register = Some(Arc::clone(&register));
        self.responders.clear();
        Ok(register)
    }

    /// If all waiting steps begin a two-phase commit, applies them only to the register that the next round builds on, and
    /// returns `true` (speculative-open rule).
    async fn open_without_round(&mut self) -> bool {
        let only_opens = self
            .queue
            .iter()
            .all(|proposal| matches!(proposal.step, Step::Lock { opens_record: Some(Opening::Speculative), .. }));
        let needs_round = !only_opens || !self.in_doubt.is_empty() || self.maintenance != Maintenance::None;
        let is_usable = |register: &Arc<Register>| !needs_round && check_reachable(&self.io.view(), register).is_ok();
        let Some(current) = self.held_register().filter(is_usable) else { return false };
        let mut edit = self.edit(&current, &DotSet::EMPTY);
        let batch = take_batch(&mut self.queue, 0);
        for proposal in self.load_values(&current, &mut edit, batch).await {
            proposal.reply(&self.io, Ok(edit.apply_once(proposal.step.clone(), proposal.id)));
        }
        self.register = Some(Arc::new(edit.finish()));
        // If a coordinator fails, the sweep must see its record.
        self.deferred.push((self.io.after(MAX_DEFERRAL), Step::Flush));
        true
    }

    /// Proposes the waiting steps, and responds to them once they are chosen (round rule).
    async fn run_round(&mut self) -> Result<(), Failure> {
        // If the round fails, the sweep repeats them.
        let deferred = std::mem::take(&mut self.deferred);
        let current = self.current_register().await?;
        check_reachable(&self.io.view(), &current)?;
        let mut edit = self.edit(&current, &self.stored);
        if !deferred.is_empty() {
            self.maintenance = self.maintenance.max(Maintenance::Flush);
        }
        for (_, step) in deferred {
            edit.apply(step);
        }
        let batch = if edit.is_full() { Vec::new() } else { take_batch(&mut self.queue, edit.register().bytes()) };
        if batch.is_empty() && self.in_doubt.is_empty() && self.maintenance == Maintenance::None {
            // The register is full. Wait until some of its writes are stored.
            self.io.sleep_until(self.io.after(FULL_REGISTER_PAUSE)).await;
            return Ok(());
        }
        let batch = self.load_values(&current, &mut edit, batch).await;
        let loaded = batch.len();
        let admit = |proposal| self.unstored.admit(&self.io, &edit, proposal, &self.handle);
        let mut batch = Vec::from_iter(batch.into_iter().filter_map(admit)).into_iter();
        if loaded > 0 && batch.len() == 0 && self.in_doubt.is_empty() && self.maintenance == Maintenance::None {
            return Ok(());
        }
        self.stored = DotSet::EMPTY;
        let stamp = Stamp { round: current.head.stamp.round.saturating_add(1), ..current.head.stamp };
        let mut maintenance = std::mem::replace(&mut self.maintenance, Maintenance::None);
        while !edit.is_full()
            && let Some(proposal) = batch.next()
        {
            if proposal.step == Step::Enroll {
                maintenance = Maintenance::ChangeVoters;
            }
            let result = self.holds.apply(&self.io, &mut edit, proposal.step.clone(), proposal.id);
            self.in_doubt.push((stamp, proposal, result));
        }
        batch.rev().for_each(|proposal| self.queue.push_front(proposal));
        let mut next = edit.finish();
        next.head.stamp = stamp;
        // The first round of a ballot keeps the voters, because the adopted register may not have been chosen.
        if stamp.round > 1 {
            let view = self.io.view();
            // Since the last round, a node may have lost and regained the partition, and with it its voter id.
            if next.layout < view.layouts.newest().version {
                self.responders.clear();
            }
            let voters = next_voters(&next, &view, self.partition, &self.responders);
            next.voters_chosen = voters.is_none();
            next.layout = next.layout.max(view.layouts.newest().version);
            if let Some(voters) = voters {
                self.io.emit(NodeEvent::VotersChanged);
                next.head.voters = voters;
                maintenance = Maintenance::ChangeVoters;
            }
        }
        self.accept(Arc::new(next), maintenance).await
    }

    fn edit(&self, current: &Register, stored: &DotSet) -> Edit {
        Edit::new(current.clone(), stored, self.io.now().wall, self.io.view())
    }

    /// Loads the values that `batch` needs into `edit`. Refuses the steps whose value is unavailable, and returns the
    /// others.
    async fn load_values(&mut self, current: &Register, edit: &mut Edit, mut batch: Vec<Proposal>) -> Vec<Proposal> {
        let view = self.io.view();
        if load_values(&self.io, current, edit, &mut batch, self.phase_deadline()).await == Err(LoadError::LostRevision)
        {
            if view.layouts.has_strong_keys() {
                self.io.report_loss(&view, self.partition, Loss::Revision);
            } else {
                self.has_lost_revision = true;
            }
        }
        // Preparing and loading can outlast an update, which must not supersede the writes that follow its timeout.
        let now = self.io.now().time;
        batch.retain(|proposal| proposal.deadline > now || !matches!(proposal.step, Step::Update(_)));
        batch
    }

    /// Runs Paxos phase 2.
    async fn accept(&mut self, next: Arc<Register>, maintenance: Maintenance) -> Result<(), Failure> {
        let view = self.io.view();
        let owners = view.owners(self.partition).all();
        let request = StrongRequest::Accept(self.partition, Arc::clone(&next));
        let mut call =
            self.io.call(owners, request, self.phase_deadline() + transfer_time(next.bytes() * owners.len()));
        self.responders.clear();
        while !next.head.has_quorum(self.responders.iter().map(|(node, voter)| (*node, *voter))) {
            match call.next().await {
                Some((node, StrongResponse::Accepted(voter))) => _ = self.responders.insert(node, voter),
                Some((_, StrongResponse::Rejected(promised))) => return Err(self.preempted_by(promised)),
                Some(_) => {}
                None => return Err(Failure::NotReady),
            }
        }
        self.io.emit(NodeEvent::StrongRoundChosen);
        self.backoff.reset();
        let reserved = self.in_doubt.iter_mut().filter_map(|(_, proposal, _)| proposal.reservation.take()).collect();
        let waiters = self.resolve_doubts(&next);
        self.store_pending(&next, waiters, reserved);
        if maintenance == Maintenance::ChangeVoters {
            while let Some((node, response)) = call.next_responsive().await {
                match response {
                    StrongResponse::Accepted(voter) => _ = self.responders.insert(node, voter),
                    // The round is chosen, but this owner can become a voter only under a higher ballot.
                    StrongResponse::Rejected(promised) => self.highest_ballot = self.highest_ballot.max(promised),
                    _ => {}
                }
            }
        }
        self.responders.retain(|node, _| {
            next.head.voters.contains_key(node) || has_lasting_voter_id(&view.layouts, self.partition, *node)
        });
        if !next.voters_chosen || next_voters(&next, &view, self.partition, &self.responders).is_some() {
            self.maintenance = Maintenance::ChangeVoters;
        }
        self.register = Some(next);
        Ok(())
    }

    /// Learns from the ancestry of a chosen register which earlier steps it includes (at-most-once rule). Responds to
    /// them, except to the updates, which it returns by key.
    fn resolve_doubts(&mut self, chosen: &Register) -> BTreeMap<Key, Vec<Waiter>> {
        let mut waiters = BTreeMap::<Key, Vec<Waiter>>::new();
        let line = || chosen.ancestry.iter().chain([&chosen.head.stamp]);
        for (stamp, proposal, result) in std::mem::take(&mut self.in_doubt) {
            let is_ancestor = line().any(|last| last.ballot == stamp.ballot && last.round >= stamp.round);
            if is_ancestor {
                match (&proposal.step, result) {
                    (Step::Update(update), StepResult::Written(outcome)) => {
                        waiters.entry(update.key.clone()).or_default().push(Waiter { proposal, outcome })
                    }
                    (Step::Enroll, _) => self.enrolling.push(proposal),
                    (_, result) => proposal.reply(&self.io, Ok(result)),
                }
            } else if line().any(|last| last.ballot <= stamp.ballot) {
                self.queue.push_back(proposal);
            } else {
                let required = chosen.head.quorum();
                proposal.reply(&self.io, Err(Failure::OutcomeUnknown { required, acks: 0, coordinator: None }));
            }
        }
        waiters
    }

    /// Starts storing the pending writes of a chosen register, unless that is in progress or done. The `waiters` get their
    /// results once a quorum read would show them. The `reserved` bytes are released when all these writes have ended.
    fn store_pending(
        &mut self,
        chosen: &Register,
        mut waiters: BTreeMap<Key, Vec<Waiter>>,
        reserved: Vec<Reservation>,
    ) {
        let reserved = (!reserved.is_empty()).then(|| Arc::new(reserved));
        // In the order of their revisions, the writes leave no gaps in the clocks and need no residual contexts.
        let mut pending = Vec::from_iter(&chosen.pending);
        pending.sort_by_key(|(_, write)| write.change.as_ref().map(|change| change.revision));
        for (key, write) in pending {
            let unstored = write.dots.difference(&self.stored);
            let is_new = !unstored.is_subset(&self.storing);
            if unstored.is_empty() || !(is_new || waiters.contains_key(key)) {
                continue;
            }
            self.storing.union(&write.dots);
            let handle = self.handle.clone();
            let stamp = chosen.head.stamp;
            let dots = write.dots.clone();
            let reserved = reserved.clone().map(|reserved| (self.io.clone(), reserved));
            let replication = Replication::new(&self.io, &self.config, (self.partition, stamp), key, write);
            self.io.spawn(replication.run(waiters.remove(key).unwrap_or_default(), move |is_stored| {
                handle.send(if is_stored { Input::Stored(stamp.ballot, dots) } else { Input::NotStored(dots) });
                if let Some((io, reserved)) = reserved.filter(|_| !is_stored) {
                    keep_after_failure(&io, reserved);
                }
            }));
        }
        let replicas = self.io.view().layout().copies();
        for waiter in waiters.into_values().flatten() {
            waiter.reply(&self.io, majority(replicas), replicas);
        }
    }
}
