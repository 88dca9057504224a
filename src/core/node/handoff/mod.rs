//! Writes held for primaries that could not be reached. A hint is a copy: it goes only when its target
//! says that it is durable there (PROTOCOL R5).

use super::NodeEvent;
use super::appends::{After, Apply};
use super::hint::Hint;
use super::loads::{HintUse, Look, UpdateStep};
use super::pace::{Pace, transfer_cost};
use super::shard::{Shard, Turn};
use super::timers::Timer;
use crate::base::{Key, Mutation, NodeId, Time, broken};
use crate::causal::{Filled, Outline};
use crate::replication::{Message, Refusal, StoreReply};
use crate::ring::PartitionId;
use crate::store::{Body, HintBody, PreviousEntry, RecordLocation, RecoveredHint, Sequence};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Hints on their way to one target at a time: a returning node is refilled steadily, not flooded.
const MAX_DRAINING_PER_TARGET: usize = 64;

/// As much is handed over together as is paid for in this time: a wake-up for each would cost as much as the hint.
const HAND_OFF_BURST: Duration = Duration::from_millis(30);

/// What a hint counts besides its record: its memory, which for a small value is more than that. 160 bytes for [`Hint`], as
/// many for a context of three actors, 80 in the three trees that find it.
const HINT_MEMORY_BYTES: u64 = 400;

/// The hints of one shard. Values stay on disk.
#[derive(Debug)]
pub(super) struct Hints {
    /// Boxed: a tree that grows at its end leaves half of its room empty.
    hints: BTreeMap<Sequence, Box<Hint>>,
    /// By the hash of the key.
    by_key: BTreeSet<(u64, Sequence)>,
    /// Appended and not durable yet, by append: a fallback's next write of the key builds on them.
    appended: BTreeMap<u64, (Key, Outline)>,
    /// Hints each target still needs and that are not on their way to it.
    queues: BTreeMap<NodeId, BTreeSet<Sequence>>,
    /// On their way: by request, to whom, since when.
    draining: BTreeMap<u64, (Sequence, NodeId, Time)>,
    jobs: BTreeMap<u64, HintJob>,
    held: Held,
    /// This shard's share of [`super::Timings::hint_bytes`].
    limit_bytes: u64,
    pace: Pace,
    /// Some hint is to be inherited anew.
    disinherited: bool,
}

/// How many hints are held, and their bytes: counted as they come and go, since there may be a million.
#[derive(Debug, Default)]
struct Held {
    bytes: u64,
    /// By who needs them.
    targets: BTreeMap<NodeId, (u64, u64)>,
}

/// A reader is shown the merge of all hints of a key.
#[derive(Debug)]
struct HintJob {
    partition: PartitionId,
    key: Key,
    look: Look,
    waiting: usize,
    merged: Option<Filled>,
}

impl Held {
    fn count(&mut self, hint: &Hint) {
        let bytes = u64::from(hint.place.length);
        self.bytes += bytes;
        for target in hint.needed_by() {
            let (count, of_target) = self.targets.entry(target).or_default();
            (*count, *of_target) = (*count + 1, *of_target + bytes);
        }
    }

    /// Before the hint changes or goes.
    fn discount(&mut self, hint: &Hint) {
        let bytes = u64::from(hint.place.length);
        self.bytes = self.bytes.saturating_sub(bytes);
        for target in hint.needed_by() {
            let Some((count, of_target)) = self.targets.get_mut(&target) else { continue };
            (*count, *of_target) = (count.saturating_sub(1), of_target.saturating_sub(bytes));
            if *count == 0 {
                self.targets.remove(&target);
            }
        }
    }
}

impl Hints {
    /// None is held. They will be taken up to so many bytes, and handed over at this pace.
    pub(super) fn new(limit_bytes: u64, pace: Pace) -> Self {
        let (hints, by_key, appended, queues, draining, jobs, held) = Default::default();
        Self { hints, by_key, appended, queues, draining, jobs, held, limit_bytes, pace, disinherited: false }
    }

    /// When more may be handed over.
    fn next_hand_off(&self, now: Time) -> Time {
        self.pace.busy_until(now + HAND_OFF_BURST).unwrap_or(now)
    }

    /// Below the cap. At the cap new hints are refused; none is ever dropped for room.
    pub(super) fn has_room(&self) -> bool {
        self.held.bytes + self.memory_bytes() < self.limit_bytes
    }

    /// An estimate, for short keys.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.hints.len() as u64 * HINT_MEMORY_BYTES
    }

    /// None is held, and none is on its way to the disk.
    pub(super) fn is_empty(&self) -> bool {
        self.hints.is_empty() && self.appended.is_empty()
    }

    /// The hint that has been held longest.
    pub(super) fn oldest(&self) -> Option<Sequence> {
        self.hints.keys().next().copied()
    }

    /// The last hint held.
    pub(super) fn newest(&self) -> Option<Sequence> {
        self.hints.keys().next_back().copied()
    }

    /// Hints and bytes held for each target.
    pub(super) fn held(&self) -> &BTreeMap<NodeId, (u64, u64)> {
        &self.held.targets
    }

    /// The same, counted anew.
    #[cfg(test)]
    pub(super) fn recounted(&self) -> BTreeMap<NodeId, (u64, u64)> {
        let mut held = Held::default();
        self.hints.values().for_each(|hint| held.count(hint));
        held.targets
    }

    pub(super) fn appended(&mut self, append: u64, hint: &HintBody) {
        self.appended.insert(append, (hint.key.clone(), hint.state.outline()));
    }

    pub(super) fn void_appended(&mut self) {
        self.appended.clear();
    }

    pub(super) fn durable(
        &mut self,
        append: u64,
        sequence: Sequence,
        partition: PartitionId,
        hint: &HintBody,
        place: RecordLocation,
    ) {
        self.appended.remove(&append);
        let HintBody { key, targets, dots, state, .. } = hint;
        self.hold(sequence, Hint::new(partition, key.clone(), targets, dots, state.outline(), place));
    }

    /// A hint that the store had when it opened.
    pub(super) fn recover(&mut self, sequence: Sequence, hint: RecoveredHint) {
        let RecoveredHint { partition, targets, key, dots, outline, location: place } = hint;
        self.hold(sequence, Hint::new(partition, key, &targets, &dots, outline, place));
    }

    fn hold(&mut self, sequence: Sequence, hint: Hint) {
        self.held.count(&hint);
        self.by_key.insert((hint.key.hash64(), sequence));
        for target in &hint.targets {
            self.queues.entry(*target).or_default().insert(sequence);
        }
        self.hints.insert(sequence, Box::new(hint));
    }

    /// Where an open hint's record lies.
    pub(super) fn place_of(&self, sequence: Sequence) -> Option<RecordLocation> {
        self.hints.get(&sequence).map(|hint| hint.place)
    }

    /// Who has not got a hint yet.
    pub(super) fn targets_of(&self, sequence: Sequence) -> Vec<NodeId> {
        self.hints.get(&sequence).map(|hint| hint.targets.to_vec()).unwrap_or_default()
    }

    /// Compaction has copied a hint's record.
    pub(super) fn relocate(&mut self, sequence: Sequence, from: RecordLocation, to: RecordLocation) {
        if let Some(hint) = self.hints.get_mut(&sequence).filter(|hint| hint.place.is_same_record(&from)) {
            self.held.discount(hint);
            hint.place = to;
            self.held.count(hint);
        }
    }

    /// A target has its hint durably, and the log says so.
    pub(super) fn done(&mut self, sequence: Sequence, target: NodeId) {
        let Some(hint) = self.hints.get_mut(&sequence) else { return };
        // It may have become an heir since it answered: then its next answer is waited for.
        if let Some(queue) = self.queues.get_mut(&target).filter(|_| !hint.has_heir(target)) {
            queue.remove(&sequence);
        }
        self.held.discount(hint);
        hint.targets.retain(|node| *node != target);
        if !hint.targets.is_empty() {
            return self.held.count(hint);
        }
        self.by_key.remove(&(hint.key.hash64(), sequence));
        self.hints.remove(&sequence);
    }

    /// The hints of a key, the oldest first.
    fn of_key(&self, key: &Key) -> impl Iterator<Item = (Sequence, &Hint)> {
        let hash = key.hash64();
        let alike = self.by_key.range((hash, Sequence(0))..=(hash, Sequence(u64::MAX)));
        let alike = alike.filter_map(|(_, sequence)| Some((*sequence, self.hints.get(sequence)?.as_ref())));
        alike.filter(move |(_, hint)| hint.key == *key)
    }

    /// What the hints of a key hold and have seen, durable or on their way.
    pub(super) fn outline_of(&self, key: &Key) -> Outline {
        let durable = self.of_key(key).map(|(_, hint)| &hint.outline);
        let appended = self.appended.values().filter(|(of, _)| of == key).map(|(_, outline)| outline);
        durable.chain(appended).fold(Outline::default(), Outline::merge)
    }

    /// A target still needs a hint, as far as the log knows: it is sent again.
    pub(super) fn queue(&mut self, sequence: Sequence, target: NodeId) {
        let Some(hint) = self.hints.get_mut(&sequence) else { return };
        if hint.is_for(target) {
            self.queues.entry(target).or_default().insert(sequence);
        } else if hint.has_orphan(target) {
            // That its heirs have it is not in the log: they are asked again.
            hint.inherited = 0;
            self.disinherited = true;
        }
    }

    /// A target came back: what was on its way to it is sent again.
    pub(super) fn retry(&mut self, target: NodeId) {
        self.requeue(|_, to, _| to == target);
    }

    fn requeue(&mut self, which: impl Fn(Sequence, NodeId, Time) -> bool) {
        let (queues, hints) = (&mut self.queues, &self.hints);
        self.draining.retain(|_, (sequence, target, since)| {
            let again = which(*sequence, *target, *since);
            if again && hints.get(sequence).is_some_and(|hint| hint.is_for(*target)) {
                queues.entry(*target).or_default().insert(*sequence);
            }
            !again
        });
    }
}

impl Shard {
    /// A hint has come: there is something to look at.
    pub(super) fn watch_hints(&mut self, now: Time) {
        if self.timers.time_of(Timer::Hints) == Time::NEVER {
            self.timers.set(now + self.timings.hint_interval, Timer::Hints);
        }
    }

    /// Sends what can be sent, and looks again later if anything is left.
    pub(super) fn drain_hints(&mut self, turn: &mut Turn<'_>) {
        let (now, patience) = (turn.now.time, self.timings.hint_timeout);
        if std::mem::take(&mut self.hints.disinherited) {
            self.inherit_hints(turn);
        }
        self.hints.requeue(|_, _, since| now.since(since) > patience);
        let mut targets: Vec<NodeId> =
            self.hints.queues.keys().copied().filter(|node| self.view.is_up(*node)).collect();
        // Else the first one would take all that the pace allows.
        self.random.shuffle(&mut targets);
        for target in targets {
            let on_their_way = self.hints.draining.values().filter(|(_, to, _)| *to == target).count();
            for _ in on_their_way..MAX_DRAINING_PER_TARGET {
                if self.hints.next_hand_off(now) > now {
                    break;
                }
                let Some(sequence) = self.hints.queues.get_mut(&target).and_then(BTreeSet::pop_first) else { break };
                self.drain_hint(turn, sequence, target);
            }
        }
        self.hints.queues.retain(|_, queue| !queue.is_empty());
        if self.hints.hints.is_empty() && self.hints.draining.is_empty() {
            return;
        }
        let next = Some(self.hints.next_hand_off(now)).filter(|next| *next > now);
        let interval = now + self.timings.hint_interval;
        self.timers.set(next.map_or(interval, |next| next.min(interval)), Timer::Hints);
    }

    fn drain_hint(&mut self, turn: &mut Turn<'_>, sequence: Sequence, target: NodeId) {
        // An heir by one layout may be none by the next.
        let Some(hint) = self.hints.hints.get(&sequence).filter(|hint| hint.is_for(target)) else { return };
        let (partition, place) = (hint.partition, hint.place);
        if broken(Mutation::DropHintEarly) {
            return self.hint_done(turn, partition, sequence, target);
        }
        let request = self.number();
        self.hints.pace.spend(turn.now.time, transfer_cost(1, u64::from(place.length)));
        self.hints.draining.insert(request, (sequence, target, turn.now.time));
        self.load_hint(turn, partition, (sequence, place), HintUse::Drain { request, target });
    }

    pub(super) fn hint_loaded(
        &mut self,
        turn: &mut Turn<'_>,
        sequence: Sequence,
        body: Option<HintBody>,
        use_: HintUse,
    ) {
        match use_ {
            HintUse::Drain { request, target } => {
                // An unreadable hint waits like one that was lost on the way.
                let Some(HintBody { key, state, dots, .. }) = body else { return };
                if target == self.me.node {
                    return self.keep_own_hint(
                        turn,
                        sequence,
                        request,
                        Apply { key, state, dots, after: After::Nothing },
                    );
                }
                let layout = self.view.layouts.newest().version;
                turn.send(&[target], Message::Replicate { request, key, state, dots, hint_for: Vec::new(), layout });
                if broken(Mutation::HintDropOnSend)
                    && let Some(hint) = self.hints.hints.get(&sequence)
                {
                    let partition = hint.partition;
                    self.hint_done(turn, partition, sequence, target);
                }
            }
            HintUse::Serve { job } => self.hint_shown(turn, job, body.map(|hint| hint.state)),
        }
    }

    /// A target answers a hint.
    pub(super) fn hint_answered(&mut self, turn: &mut Turn<'_>, from: NodeId, request: u64, reply: &StoreReply) {
        let Some((sequence, target, _)) = self.hints.draining.get(&request).copied() else { return };
        // What is sealed there is there, or nowhere.
        let done = matches!(reply, StoreReply::Durable { .. } | StoreReply::Refused(Refusal::Collected));
        if target != from || !done {
            return;
        }
        self.hints.draining.remove(&request);
        let Some(hint) = self.hints.hints.get(&sequence) else { return };
        let partition = hint.partition;
        if hint.has_heir(target) {
            self.heir_has(turn, sequence, target);
        } else if self.view.layouts.newest().is_primary(partition, target) {
            self.hint_done(turn, partition, sequence, target);
        }
        // Else it is about to give the partition up, and its heirs do not all have it yet.
        self.timers.set(self.hints.next_hand_off(turn.now.time), Timer::Hints);
    }

    /// The layouts have changed, or a hint came from someone who did not know: one for a node that owns nothing by the
    /// newest version goes to all owners by it (PROTOCOL R5), at once, since the other may have said already that it has
    /// nothing of its own. The log learns of it when the last of them has it; until then every opening begins anew.
    pub(super) fn inherit_hints(&mut self, turn: &mut Turn<'_>) {
        let layouts = std::sync::Arc::clone(&self.view.layouts);
        let newest = layouts.newest();
        let Hints { hints, queues, draining, held, .. } = &mut self.hints;
        for (sequence, hint) in hints.iter_mut().filter(|(_, hint)| hint.inherited != newest.version) {
            hint.inherited = newest.version;
            held.discount(hint);
            hint.inherit(newest.primaries(hint.partition));
            held.count(hint);
            if hint.orphans().next().is_some() {
                turn.notice(NodeEvent::HintRedirected);
            }
            for orphan in hint.orphans() {
                if let Some(queue) = queues.get_mut(&orphan) {
                    queue.remove(sequence);
                }
            }
            for node in hint.needed_by().filter(|node| hint.is_for(*node)) {
                let on_its_way = draining.values().any(|(of, to, _)| (of, *to) == (sequence, node));
                if !on_its_way {
                    queues.entry(node).or_default().insert(*sequence);
                }
            }
        }
    }

    /// An heir has the hint durably; after the last the targets that are owners no more are done with.
    fn heir_has(&mut self, turn: &mut Turn<'_>, sequence: Sequence, heir: NodeId) {
        let newest = std::sync::Arc::clone(self.view.layouts.newest());
        let Hints { hints, held, .. } = &mut self.hints;
        let Some(hint) = hints.get_mut(&sequence) else { return };
        held.discount(hint);
        hint.remove_heir(heir);
        held.count(hint);
        let (partition, last) = (hint.partition, hint.heirs().next().is_none());
        let done = |target: &NodeId| *target == heir || (last && !newest.is_primary(partition, *target));
        let done: Vec<NodeId> = hint.targets.iter().copied().filter(done).collect();
        for target in done {
            self.hint_done(turn, partition, sequence, target);
        }
    }

    /// Hints of epochs that others may have sealed count for nothing any more. Later ones may be all there is of a write: a node
    /// that was set back takes some, under an actor of the last epoch, before it hears of the seal.
    pub(super) fn give_up_hints(&mut self, turn: &mut Turn<'_>) {
        let epoch = self.view.layouts.oldest().epoch;
        let sealed = self.hints.hints.iter().filter(|(_, hint)| hint.is_before(epoch));
        let held = sealed.map(|(sequence, hint)| (*sequence, hint.partition, hint.targets.clone()));
        for (sequence, partition, targets) in held.collect::<Vec<_>>() {
            targets.into_iter().for_each(|target| self.hint_done(turn, partition, sequence, target));
        }
    }

    fn hint_done(&mut self, turn: &mut Turn<'_>, partition: PartitionId, hint: Sequence, target: NodeId) {
        self.append(turn, partition, Body::HintDone { hint, target }, PreviousEntry::default(), After::HintDone);
    }

    /// This node has become an owner of what it holds a hint of.
    fn keep_own_hint(&mut self, turn: &mut Turn<'_>, sequence: Sequence, request: u64, apply: Apply) {
        let Some(hint) = self.hints.hints.get(&sequence) else { return };
        let (partition, key) = (hint.partition, apply.key.clone());
        let apply = Apply { after: After::HintKept { request }, ..apply };
        self.update(turn, partition, &key, UpdateStep::Apply(apply));
    }

    /// What a hint holds is in this node's own table, durably.
    pub(super) fn hint_kept(&mut self, turn: &mut Turn<'_>, request: u64) {
        let Some((sequence, target, _)) = self.hints.draining.remove(&request) else { return };
        self.heir_has(turn, sequence, target);
    }

    /// Shows a reader what the hints of a key hold: a fallback stands in with its hints.
    pub(super) fn look_hints(&mut self, turn: &mut Turn<'_>, partition: PartitionId, key: &Key, look: Look) {
        let places: Vec<_> = self.hints.of_key(key).map(|(sequence, hint)| (sequence, hint.place)).collect();
        if places.is_empty() {
            return self.show(turn, partition, Some(key.clone()), Some(Filled::default()), look);
        }
        let job = self.number();
        let merged = Some(Filled::default());
        self.hints.jobs.insert(job, HintJob { partition, key: key.clone(), look, waiting: places.len(), merged });
        for hint in places {
            self.load_hint(turn, partition, hint, HintUse::Serve { job });
        }
    }

    fn hint_shown(&mut self, turn: &mut Turn<'_>, id: u64, state: Option<Filled>) {
        let Some(job) = self.hints.jobs.get_mut(&id) else { return };
        job.waiting -= 1;
        job.merged = job.merged.take().zip(state).map(|(merged, state)| merged.merge(&state));
        if job.waiting == 0
            && let Some(HintJob { partition, key, look, merged, .. }) = self.hints.jobs.remove(&id)
        {
            self.show(turn, partition, Some(key), merged, look);
        }
    }
}
