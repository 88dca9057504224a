//! A minimal replicated store for testing the simulator itself, optionally with one known bug.
//!
//! Every key stores its full context, and every node periodically pushes all keys to all primaries. That is too
//! expensive for production but easy to verify, so the expected result of each checker is known.

use crate::sweep;
use dunlin_core::control::View;
use dunlin_core::node::{Effect, Input, StoreResponse};
use dunlin_core::replication::{
    Command, Condition, Failure, Forwarding, Message, Operation, Outcome, Overlap, ReadId, ReadReply, ReadRequest,
    ReadResult, ReplicateRequest, RequestId, StoreReply, Want, WriteId, WriteResult,
};
use dunlin_model::base::{HybridTime, Key, NodeId, Now, Random, Time};
use dunlin_model::causal::{Actor, Content, Dot, DotSet, Filled, Object, WriteMode, entry_hash};
use dunlin_model::ring::PartitionId;
use dunlin_sim::checkers::ReplicaState;
use dunlin_sim::{AppendResult, BootOptions, DiskFaults, Machine, Process};
use dunlin_store::{Body, Record, RecordLocation, Sequence};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const PUSH: Duration = Duration::from_secs(1);

/// A bug that can be enabled in the toy store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    None,
    /// Writes are acknowledged before they are durable.
    RespondsEarly,
    /// The token of a put covers siblings that the client has not observed.
    TokenCoversAll,
    /// Reads use only the local replica.
    ReadsLocally,
    /// A write that times out is reported as not written.
    TimeoutAsNotWritten,
    /// A write that times out gets no response.
    NeverResponds,
    /// Replicas never push their keys to each other.
    NeverPushes,
    /// A merge ignores the writes that the other side has superseded.
    ForgetsContexts,
    /// Stored values lose their last byte.
    TearsValues,
    /// Each write is applied twice.
    AppliesTwice,
}

struct ToyMachine {
    log: Rc<RefCell<Vec<Record>>>,
    flaw: Flaw,
}

struct Toy {
    view: Arc<View>,
    actor: Actor,
    counter: u64,
    log: Rc<RefCell<Vec<Record>>>,
    durable: BTreeMap<Key, Filled>,
    pending: BTreeMap<Key, Filled>,
    jobs: BTreeMap<u64, Job>,
    appends: BTreeMap<u64, Then>,
    next: u64,
    push_at: Time,
    flaw: Flaw,
}

struct Job {
    origin: Origin,
    command: Command,
    stage: Stage,
    state: Filled,
    from: BTreeSet<NodeId>,
    until: Time,
}

#[derive(Clone, Copy)]
enum Origin {
    Client(u64),
    Peer(NodeId, u64),
}

enum Stage {
    Forwarded,
    Gather,
    Store(Box<WriteResult>),
}

enum Then {
    Own(u64, Key),
    Replica(NodeId, Option<RequestId>, Key),
}

impl ToyMachine {
    fn new(flaw: Flaw) -> Self {
        Self { log: Rc::default(), flaw }
    }
}

impl Machine for ToyMachine {
    fn boot(&mut self, boot: &BootOptions) -> Option<Box<dyn Process>> {
        let mut toy = Toy {
            view: boot.view.clone(),
            actor: Actor(boot.actor),
            counter: 0,
            log: self.log.clone(),
            durable: BTreeMap::new(),
            pending: BTreeMap::new(),
            jobs: BTreeMap::new(),
            appends: BTreeMap::new(),
            // Request ids must be unique across processes, because responses to an earlier process may still arrive.
            next: boot.boot_id >> 16,
            push_at: if self.flaw == Flaw::NeverPushes { Time::NEVER } else { Time(0) },
            flaw: self.flaw,
        };
        for record in self.log.borrow().iter() {
            if let Body::Object { key, object, .. } = &record.body {
                toy.durable.insert(key.clone(), object.clone().fill(&DotSet::EMPTY));
            }
        }
        toy.pending.clone_from(&toy.durable);
        Some(Box::new(toy))
    }
    fn crash(&mut self, _: &mut Random) {}
    fn end_process(&mut self) {}
    fn corrupt(&mut self, _: &mut Random) -> bool {
        false
    }
    fn wipe(&mut self) {
        self.log.borrow_mut().clear();
    }
    fn faults(&self) -> DiskFaults {
        DiskFaults::default()
    }

    fn set_faults(&mut self, _: DiskFaults) {}
}

impl Process for Toy {
    fn handle(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Command { request, command } => {
                self.command(now, Origin::Client(request), command.into_command(), effects)
            }
            Input::Message { from, message } => self.message(now, from, message, effects),
            Input::Store { id, response: StoreResponse::Appended { .. }, .. } => self.stored(id, effects),
            Input::Store { shard, id, response: StoreResponse::AppendFailed } => {
                self.appends.remove(&id);
                self.pending.clone_from(&self.durable);
                effects.push(Effect::Resume { shard });
            }
            Input::View(view) => self.view = view,
            Input::List { .. }
            | Input::Listed { .. }
            | Input::Strong { .. }
            | Input::Changes { .. }
            | Input::Store { .. }
            | Input::Relocated(_)
            | Input::Space(_)
            | Input::Tick => {}
            Input::Corrupted(_) | Input::ActorRotated { .. } | Input::Lost(_) => {}
        }
        self.expire(now.time, effects);
        if now.time >= self.push_at {
            self.push_at = now.time + PUSH;
            let keys: Vec<Key> = self.durable.keys().cloned().collect();
            keys.into_iter().for_each(|key| self.replicate(None, &key, effects));
        }
    }
    fn deadline(&self) -> Time {
        self.jobs.values().map(|job| job.until).chain([self.push_at]).min().unwrap_or(Time::NEVER)
    }
    fn append(&mut self, records: &[Record]) -> AppendResult {
        let mut log = self.log.borrow_mut();
        log.extend(records.iter().cloned());
        if self.flaw == Flaw::TearsValues {
            for record in log.iter_mut().rev().take(records.len()) {
                if let Body::Object { object, .. } = &mut record.body {
                    for version in &mut object.versions {
                        let content = Arc::make_mut(&mut version.content);
                        content.value.truncate(content.value.len() - 1);
                    }
                }
            }
        }
        let location = |at| (RecordLocation { segment: 1, offset: at as u32, length: 1 }, Sequence(at as u64));
        AppendResult::Durable((log.len() - records.len()..log.len()).map(location).collect())
    }
    fn last_sequence(&self) -> u64 {
        self.log.borrow().len().saturating_sub(1) as u64
    }
    fn read(&mut self, location: RecordLocation) -> Option<Record> {
        self.log.borrow().get(location.offset as usize).cloned()
    }
    fn hints(&mut self, _: &BTreeSet<NodeId>) -> usize {
        0
    }
    fn replica_state(&self, partition: PartitionId) -> Option<ReplicaState> {
        let mine: Vec<(&Key, &Filled)> =
            self.durable.iter().filter(|(key, _)| self.partition(key) == partition).collect();
        let mut clock = DotSet::default();
        mine.iter().for_each(|(_, state)| clock.union(&state.context));
        Some(ReplicaState {
            node: 0,
            clock_hash: clock.hash64(),
            complete: true,
            data_hash: mine.iter().fold(0, |sum, (key, state)| sum ^ entry_hash(key, &state.versions)),
            residual_contexts: 0,
            keys: mine.len(),
            ..ReplicaState::default()
        })
    }
    fn is_complete(&mut self) -> bool {
        true
    }
}

impl Toy {
    fn partition(&self, key: &Key) -> PartitionId {
        self.view.layout().partitioning.of(key)
    }

    fn primaries(&self, key: &Key) -> Vec<NodeId> {
        self.view.layout().primaries(self.partition(key)).to_vec()
    }

    fn others(&self, key: &Key) -> Vec<NodeId> {
        self.primaries(key).into_iter().filter(|node| *node != self.view.me).collect()
    }

    fn command(&mut self, now: Now, origin: Origin, command: Command, effects: &mut Vec<Effect>) {
        let number = self.number();
        let until = now.time + Duration::from_millis(command.options.timeout_ms);
        let primaries = self.primaries(&command.key);
        let mut job =
            Job { origin, command, stage: Stage::Gather, state: Filled::default(), from: BTreeSet::new(), until };
        let to = primaries.iter().find(|node| self.view.is_up(**node)).or(primaries.first()).copied();
        let needs_first_primary = job.command.operation.is_conditional() && matches!(job.origin, Origin::Client(_));
        if !primaries.contains(&self.view.me) || (needs_first_primary && to != Some(self.view.me)) {
            job.stage = Stage::Forwarded;
            // The encoding has no overlap, because real nodes forward no reads.
            let mut command = job.command.clone();
            command.options.overlap = Overlap::Unknown;
            let message =
                Message::Forward { request: number, command: command.into(), forwarding: Forwarding::default() };
            effects.push(Effect::Send { to: to.into_iter().collect(), message });
            self.jobs.insert(number, job);
            return;
        }
        job.state = self.durable.get(&job.command.key).cloned().unwrap_or_default();
        job.from.insert(self.view.me);
        let (key, to) = (job.command.key.clone(), self.others(&job.command.key));
        self.jobs.insert(number, job);
        effects.push(Effect::Send {
            to: to.into(),
            message: Message::Read(ReadRequest {
                request: RequestId::Read(ReadId(number)),
                key,
                known: None,
                want: Want::Values,
                layout: 1,
            }),
        });
        self.gathered(number, effects);
    }

    fn message(&mut self, now: Now, from: NodeId, message: Message, effects: &mut Vec<Effect>) {
        match message {
            Message::Forward { request, command, .. } => {
                self.command(now, Origin::Peer(from, request), *command, effects)
            }
            Message::ForwardResponse { request, outcome } => {
                if let Some(job) = self.jobs.remove(&request) {
                    finish(job.origin, outcome, effects);
                }
            }
            Message::Read(ReadRequest { request, key, .. }) => {
                let reply = ReadReply::State(self.durable.get(&key).cloned().unwrap_or_default());
                effects.push(Effect::Send { to: vec![from].into(), message: Message::ReadResponse { request, reply } });
            }
            Message::ReadResponse { request: RequestId::Read(ReadId(request)), reply: ReadReply::State(state) } => {
                if let Some(job) = self.jobs.get_mut(&request).filter(|job| matches!(job.stage, Stage::Gather)) {
                    job.from.insert(from);
                    job.state = std::mem::take(&mut job.state).merge(&state);
                    self.gathered(request, effects);
                }
            }
            Message::Replicate(ReplicateRequest { request, key, mut state, .. }) => {
                if self.flaw == Flaw::ForgetsContexts {
                    state.context = state.live_dots();
                }
                let before = self.pending.get(&key).cloned().unwrap_or_default();
                let merged = before.clone().merge(&state);
                if merged == before && request.is_none() {
                    return;
                }
                self.append(Then::Replica(from, request, key.clone()), &key, merged, effects);
            }
            Message::ReplicateResponse { request: RequestId::Write(WriteId(request)), .. } => {
                if let Some(job) = self.jobs.get_mut(&request) {
                    job.from.insert(from);
                    self.replicated(request, effects);
                }
            }
            _ => {}
        }
    }

    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn append(&mut self, then: Then, key: &Key, state: Filled, effects: &mut Vec<Effect>) {
        let id = self.number();
        self.pending.insert(key.clone(), state.clone());
        self.appends.insert(id, then);
        let state_context = state.context.clone();
        let object = Object { versions: state.versions, residual: state.context };
        let body = Body::Object { key: key.clone(), object, dots: state_context };
        effects.push(Effect::Append { shard: 0, id, record: Record { partition: self.partition(key), body } });
    }

    /// Once a read quorum has responded, completes a read or starts to store a write.
    fn gathered(&mut self, number: u64, effects: &mut Vec<Effect>) {
        let replicas = self.view.layout().copies();
        let Some(job) = self.jobs.get(&number) else { return };
        let needed = job.command.options.r.of(replicas).unwrap_or(replicas);
        let alone = self.flaw == Flaw::ReadsLocally;
        if job.from.len() < needed && !alone {
            return;
        }
        let Operation::Write { content, seen, condition } = job.command.operation.clone() else {
            let responses = if alone { needed } else { job.from.len() };
            let state = job.state.clone();
            return self.finish(number, Outcome::Read(ReadResult { state, responses, replicas, hinted: 0 }), effects);
        };
        let pending = self.pending.get(&job.command.key).cloned().unwrap_or_default();
        let live_hash = pending.merge(&job.state).live_hash();
        let holds = match condition {
            Condition::Always => true,
            Condition::Exists => live_hash != 0,
            Condition::Absent => live_hash == 0,
            Condition::LiveHashIn(hashes) => live_hash != 0 && hashes.contains(&live_hash),
            Condition::LiveHashNotIn(hashes) => !hashes.contains(&live_hash),
            Condition::AsSibling => false,
        };
        if !holds {
            return self.finish(number, Outcome::PreconditionFailed { live_hash }, effects);
        }
        self.write(number, content.map(|content| (content.value, content.content_type)), seen, effects);
    }

    fn write(
        &mut self,
        number: u64,
        content: Option<(bytes::Bytes, String)>,
        seen: Option<DotSet>,
        effects: &mut Vec<Effect>,
    ) {
        self.counter += 1;
        let dot = Dot { actor: self.actor, counter: self.counter };
        let Some(job) = self.jobs.get_mut(&number) else { return };
        let key = job.command.key.clone();
        let base = self.pending.get(&key).cloned().unwrap_or_default().merge(&job.state);
        let seen = seen.unwrap_or_else(|| base.context.clone());
        let content = content.map(|(value, content_type)| Content {
            value,
            content_type,
            metadata: Vec::new(),
            written_at: HybridTime::default(),
            expires_at: None,
            mode: WriteMode::WithContext,
            chunks: None,
        });
        let live: DotSet = content.iter().map(|_| dot).collect();
        let content = content.map(Arc::new);
        let mut state = base.update(&seen, dot, content.clone());
        if self.flaw == Flaw::AppliesTwice {
            self.counter += 1;
            state = state.update(&seen, Dot { counter: self.counter, ..dot }, content);
        }
        let mut context = if self.flaw == Flaw::TokenCoversAll { state.context.clone() } else { seen };
        context.insert(dot);
        let result = WriteResult {
            created: false,
            context,
            live,
            acks: 0,
            replicas: self.view.layout().copies(),
            hinted: 0,
            written_at: HybridTime::default(),
            expires_at: None,
        };
        job.from.clear();
        job.stage = Stage::Store(Box::new(result));
        self.append(Then::Own(number, key.clone()), &key, state, effects);
        if self.flaw == Flaw::RespondsEarly {
            if let Some(job) = self.jobs.get_mut(&number) {
                job.from.extend(self.view.layout().nodes.iter().map(|node| node.id));
            }
            self.replicated(number, effects);
        }
    }

    fn stored(&mut self, id: u64, effects: &mut Vec<Effect>) {
        let Some(then) = self.appends.remove(&id) else { return };
        let (Then::Own(_, key) | Then::Replica(_, _, key)) = &then;
        let state = self.pending.get(key).cloned().unwrap_or_default();
        // Later records of the key are not durable yet, so reads must not see their state.
        let later =
            self.appends.values().any(|then| matches!(then, Then::Own(_, k) | Then::Replica(_, _, k) if k == key));
        if !later {
            self.durable.insert(key.clone(), state);
        } else if let Some(record) = self.log.borrow().iter().rev().find_map(|record| match &record.body {
            Body::Object { key: of, object, .. } if of == key => Some(object.clone().fill(&DotSet::EMPTY)),
            _ => None,
        }) {
            self.durable.insert(key.clone(), record);
        }
        match then {
            Then::Own(number, key) => {
                if let Some(job) = self.jobs.get_mut(&number) {
                    job.from.insert(self.view.me);
                }
                self.replicate(Some(RequestId::Write(WriteId(number))), &key, effects);
                self.replicated(number, effects);
            }
            Then::Replica(to, Some(request), _) => {
                let reply = StoreReply::Durable { actor: self.actor, rebuilt: Vec::new() };
                effects
                    .push(Effect::Send { to: vec![to].into(), message: Message::ReplicateResponse { request, reply } });
            }
            Then::Replica(..) => {}
        }
    }

    fn replicate(&mut self, request: Option<RequestId>, key: &Key, effects: &mut Vec<Effect>) {
        let Some(state) = self.durable.get(key).cloned() else { return };
        let message = Message::Replicate(ReplicateRequest {
            request,
            key: key.clone(),
            state,
            dots: DotSet::EMPTY,
            hint_for: Vec::new(),
            layout: 1,
        });
        effects.push(Effect::Send { to: self.others(key).into(), message });
    }

    fn replicated(&mut self, number: u64, effects: &mut Vec<Effect>) {
        let replicas = self.view.layout().copies();
        let Some(job) = self.jobs.get(&number) else { return };
        let Stage::Store(result) = &job.stage else { return };
        if job.from.len() >= job.command.options.w.of(replicas).unwrap_or(replicas) {
            let result = WriteResult { acks: job.from.len().min(replicas), ..WriteResult::clone(result) };
            self.finish(number, Outcome::Written(result), effects);
        }
    }

    fn finish(&mut self, number: u64, outcome: Outcome, effects: &mut Vec<Effect>) {
        if let Some(job) = self.jobs.remove(&number) {
            finish(job.origin, outcome, effects);
        }
    }

    fn expire(&mut self, now: Time, effects: &mut Vec<Effect>) {
        let late: Vec<u64> = self.jobs.iter().filter(|(_, job)| job.until <= now).map(|(number, _)| *number).collect();
        for number in late {
            let Some(job) = self.jobs.get(&number) else { continue };
            let (required, acks) = (2, job.from.len());
            let is_read = job.command.operation == Operation::Get;
            let outcome = match &job.stage {
                _ if is_read => Outcome::Failed(Failure::ReadTimeout { required, responses: acks }),
                Stage::Gather => Outcome::Failed(Failure::TooFewReplicas { required, reachable: acks }),
                _ if self.flaw == Flaw::TimeoutAsNotWritten => Outcome::Failed(Failure::NotReady),
                _ => Outcome::Failed(Failure::OutcomeUnknown { required, acks, coordinator: None }),
            };
            if self.flaw == Flaw::NeverResponds && !is_read {
                self.jobs.remove(&number);
            } else {
                self.finish(number, outcome, effects);
            }
        }
    }
}

fn finish(origin: Origin, outcome: Outcome, effects: &mut Vec<Effect>) {
    effects.push(match origin {
        Origin::Client(request) => Effect::Respond { request, outcome },
        Origin::Peer(to, request) => {
            Effect::Send { to: vec![to].into(), message: Message::ForwardResponse { request, outcome } }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_sim::checkers::Property;
    use dunlin_sim::{Fault, Part, Reduction, Report, Verbosity, run_reduced, shrink};

    /// Runs a seed without the features that the toy store lacks: listings, layout changes, actor GC and disk loss.
    fn toy_run(seed: u64, flaw: Flaw) -> Report {
        run_reduced(seed, &supported_features(), &|_, _| Box::new(ToyMachine::new(flaw)), Verbosity::Quiet)
    }

    fn supported_features() -> Reduction {
        let lost = [Fault::DiskLoss, Fault::Corruption, Fault::SyncError].map(Part::Fault);
        let without = [
            Part::Counters,
            Part::Listings,
            Part::Watchers,
            Part::Zones,
            Part::PartitionKeys,
            Part::LayoutChanges,
            Part::ActorGc,
            Part::Strong,
            Part::ChunkedValues,
            Part::Expiry,
            Part::Progress,
        ]
        .into_iter()
        .chain(lost)
        .collect();
        Reduction { without, ..Reduction::default() }
    }

    #[test]
    fn correct_store_passes() {
        for seed in 0..sweep::size(4, 60) {
            let report = toy_run(seed, Flaw::None);
            assert!(report.passed(), "{report}");
        }
    }

    #[test]
    fn same_seed_gives_the_same_trace() {
        for seed in 0..sweep::size(2, 10) {
            assert_eq!(toy_run(seed, Flaw::None).trace_hash, toy_run(seed, Flaw::None).trace_hash);
        }
        assert_ne!(toy_run(1, Flaw::None).trace_hash, toy_run(2, Flaw::None).trace_hash);
    }

    #[test]
    fn every_flaw_is_detected_within_100_seeds() {
        let cases = [
            (Flaw::RespondsEarly, Property::Durability),
            (Flaw::TokenCoversAll, Property::NoLostUpdates),
            (Flaw::ReadsLocally, Property::ReadYourWrites),
            (Flaw::TimeoutAsNotWritten, Property::AccurateErrors),
            (Flaw::NeverResponds, Property::TimelyResponse),
            (Flaw::NeverPushes, Property::Convergence),
            (Flaw::ForgetsContexts, Property::NoResurrection),
            (Flaw::TearsValues, Property::Integrity),
            (Flaw::AppliesTwice, Property::ForwardOnce),
        ];
        for (flaw, property) in cases {
            let mut violations = (0..100).flat_map(|seed| toy_run(seed, flaw).violations);
            assert!(violations.any(|violation| violation.property == property), "{flaw:?}");
        }
    }

    #[test]
    fn failing_seed_shrinks_to_a_minimal_run() {
        let flaw = Flaw::TokenCoversAll;
        let build = |_, _: &mut Random| -> Box<dyn Machine> { Box::new(ToyMachine::new(flaw)) };
        let start = sweep::size(
            Reduction { nodes: Some(3), operations: Some(30), ..supported_features() },
            supported_features(),
        );
        let failing = (0..100)
            .map(|seed| run_reduced(seed, &start, &build, Verbosity::Quiet))
            .find(|report| !report.passed())
            .expect("some seed detects the flaw");
        let shrunk = shrink(failing.seed, &start, &build, sweep::size(1, 20), &mut |_| {}).expect("the seed fails");
        assert_eq!(shrunk.report.violations[0].property, failing.violations[0].property);
        let again = run_reduced(failing.seed, &shrunk.reduction, &build, Verbosity::Quiet);
        assert_eq!((again.trace_hash, &again.violations), (shrunk.report.trace_hash, &shrunk.report.violations));
        // The flaw needs only two concurrent writes and a third one that supersedes one of them.
        let left = shrunk.reduction.draw(&mut Random::from_seed(failing.seed));
        let is_minimal = left.faults.is_empty() && left.keys == 1 && left.operations <= 10;
        assert!(sweep::size(shrunk.reduction != start, is_minimal), "{left:#?}");
        assert_eq!(
            shrink(failing.seed, &supported_features(), &|_, _| Box::new(ToyMachine::new(Flaw::None)), 10, &mut |_| {})
                .map(|_| ()),
            None
        );
    }
}
