//! The history of all writes, and the requirements on reads that follow from it.
//!
//! Each write records the explicit set of writes that its client had observed, and that it therefore supersedes.

use super::write_set::{WriteId, WriteSet};
use dunlin_model::base::Time;
use std::collections::BTreeMap;
use std::time::Duration;

/// The effect of a write on its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteKind {
    /// Stores a value.
    Put,
    /// Stores no value.
    Delete,
}

/// The writes that a write supersedes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Seen {
    /// The write has a token, and supersedes exactly these: the writes that the client observed, and their causal past.
    Exactly(WriteSet),
    /// The write has no token and was acknowledged. According to the response's context, it supersedes at least these.
    /// [`Oracle::may_cover`] must allow each.
    Claimed(WriteSet),
    /// The write has no token and was not acknowledged. It may supersede the writes that [`Oracle::may_cover`] allows.
    Unknown,
}

/// The outcome of a write from the client's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteStatus {
    /// The client is waiting for the response.
    Pending,
    /// The write succeeded.
    Acknowledged,
    /// The write failed, and the response guarantees that it had no effect.
    NotWritten,
    /// The write may or may not have taken effect: the response reported an unknown outcome, or there was none.
    Indeterminate,
}

/// Where the effect of a write is still stored after a majority of the nodes is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remains {
    /// On a surviving replica. All guarantees continue to hold.
    OnReplica,
    /// Only in a survivor's hint. The write must survive, but reads may miss it until the hint is delivered.
    InHint,
    /// On no survivor. The write may be lost.
    Nowhere,
}

/// A write in the history.
#[derive(Debug, Clone)]
pub struct Write {
    /// The index of the key.
    pub key: usize,
    /// Whether this is a put or a delete.
    pub kind: WriteKind,
    /// The writes that this one supersedes.
    pub seen: Seen,
    /// The time at which the client sent the request.
    pub invoked: Time,
    /// The time of the response, or `Time::NEVER` if the write is pending or indeterminate.
    pub ended: Time,
    /// The outcome.
    pub status: WriteStatus,
    /// The write quorum W, or 0 if a forced change may give up the write.
    pub copies: usize,
    /// The zone of the node that received the write, if W is a local quorum.
    pub zone: Option<u8>,
    /// The read quorum R, from which the coordinator reads the context if the write has no token.
    pub reads: usize,
    /// Whether only primaries count toward the quorums.
    pub strict: bool,
    /// The earliest time at which the value can expire with correct clocks, if it has a TTL.
    pub expires: Option<Time>,
}

/// The history of all writes and data losses of a run.
#[derive(Debug, Default)]
pub struct Oracle {
    writes: Vec<Write>,
    by_key: Vec<Vec<WriteId>>,
    /// For each plain write, the writes recorded by [`Oracle::may_supersede`].
    maybe_superseded: BTreeMap<WriteId, WriteSet>,
    /// For each plain write that was executed, the writes that its context may cover.
    coverable: BTreeMap<WriteId, WriteSet>,
    /// The writes that may have been superseded or may have expired so far. Any context may cover them.
    maybe_dead: WriteSet,
    /// The largest difference between the errors of the cluster time so far, on any nodes at any times.
    clock_spread: Duration,
    /// The time of each disk loss.
    losses: Vec<Time>,
    /// The time of each power loss that may have lost acknowledged but unsynced writes.
    unsynced_crashes: Vec<Time>,
    /// The number of nodes that stay down in the liveness phase.
    missing: usize,
    /// The replication factor N.
    replicas: usize,
}

impl Oracle {
    /// Creates an empty history for `keys` keys with `replicas` replicas each.
    pub fn new(keys: usize, replicas: usize) -> Self {
        Self { by_key: vec![Vec::new(); keys], replicas, ..Self::default() }
    }

    /// Records a write before it is sent, and returns its id.
    pub fn begin(&mut self, write: Write) -> WriteId {
        let id = WriteId(self.writes.len() as u32);
        self.by_key[write.key].push(id);
        if let Seen::Exactly(seen) = &write.seen {
            self.maybe_dead.union(seen);
        }
        if write.expires.is_some() || write.kind == WriteKind::Delete {
            self.maybe_dead.insert(id);
        }
        self.writes.push(write);
        id
    }

    /// Records the outcome of a write.
    pub fn end(&mut self, id: WriteId, status: WriteStatus, at: Time) {
        let write = &mut self.writes[id.0 as usize];
        write.status = status;
        write.ended = if status == WriteStatus::Indeterminate { Time::NEVER } else { at };
        if status == WriteStatus::Acknowledged && write.seen == Seen::Unknown {
            write.seen = Seen::Claimed(WriteSet::default());
            self.coverable.entry(id).or_default().union(&self.maybe_dead);
        }
    }

    /// Replaces the earliest time at which the value of `id` can expire.
    pub fn set_expiry(&mut self, id: WriteId, expires: Option<Time>) {
        self.writes[id.0 as usize].expires = expires;
    }

    /// Records that the acknowledged plain write `id` supersedes `victim`, according to its response.
    pub fn claim(&mut self, id: WriteId, victim: WriteId) {
        if let Seen::Claimed(seen) = &mut self.writes[id.0 as usize].seen {
            seen.insert(victim);
        }
    }

    /// Records that the plain write `id` may or may not supersede `victim`.
    ///
    /// This happens if `id` supersedes an unacknowledged put that superseded `victim`, and clock resets have erased
    /// that fact from all disks (clock-reset rule), if `id` deletes a counter, and if it wins a race (race rule).
    pub fn may_supersede(&mut self, id: WriteId, victim: WriteId) {
        self.maybe_superseded.entry(id).or_default().insert(victim);
        self.maybe_dead.insert(victim);
    }

    /// Records that a node may have executed the write `id`, and had stored or received the values of `read` by then.
    pub fn record_execution(&mut self, id: WriteId, read: &WriteSet) {
        let write = self.write(id);
        if write.seen != Seen::Unknown || write.status == WriteStatus::NotWritten {
            return;
        }
        let others = self.of_key(write.key).iter().copied().filter(|other| *other != id);
        let coverable: WriteSet =
            others.filter(|other| read.contains(*other) || self.maybe_dead.contains(*other)).collect();
        self.maybe_dead.union(&coverable);
        self.coverable.entry(id).or_default().union(&coverable);
    }

    /// Returns whether [`Oracle::record_execution`] has recorded the plain write `id`, or it was acknowledged.
    pub fn was_executed(&self, id: WriteId) -> bool {
        self.coverable.contains_key(&id)
    }

    /// Returns whether the context of the plain write `id` may cover `victim`: its coordinator had read that value, or the
    /// value may have been superseded already.
    pub fn may_cover(&self, id: WriteId, victim: WriteId) -> bool {
        self.coverable.get(&id).is_some_and(|coverable| coverable.contains(victim))
    }

    /// Lets values expire up to `spread` early, because the cluster time has varied by that much.
    pub fn set_clock_spread(&mut self, spread: Duration) {
        self.clock_spread = spread;
    }

    /// Returns how much too early a value may expire.
    pub fn clock_spread(&self) -> Duration {
        self.clock_spread
    }

    /// Records the loss of all data on one disk.
    pub fn lose_disk(&mut self, at: Time) {
        self.losses.push(at);
    }

    /// Limits the requirements on a write to the copies that remain after a majority of the nodes is lost.
    pub fn limit_to(&mut self, id: WriteId, remains: Remains) {
        let write = &mut self.writes[id.0 as usize];
        match remains {
            Remains::OnReplica => {}
            Remains::InHint => write.strict = false,
            Remains::Nowhere => write.copies = 0,
        }
    }

    /// Returns how many disks have lost data so far.
    pub fn disk_losses(&self) -> usize {
        self.losses.len()
    }

    /// Moves the disk loss that was recorded at `noted` to the later time `at`. It still counts as one loss.
    pub fn postpone_loss(&mut self, noted: Time, at: Time) {
        if let Some(loss) = self.losses.iter_mut().find(|loss| **loss == noted) {
            *loss = at;
        }
    }

    /// Records a power loss that may have lost acknowledged but unsynced writes. The node does not bootstrap
    /// afterwards, so it still counts toward read quorums.
    pub fn forget_unsynced(&mut self, at: Time) {
        self.unsynced_crashes.push(at);
    }

    /// Records the number of nodes that stay down. A majority of each key's replicas must remain.
    pub fn set_missing_nodes(&mut self, nodes: usize) {
        self.missing = nodes;
    }

    /// Returns whether a value that clients have observed may exist on no running node, even without a disk loss.
    pub fn has_gaps(&self) -> bool {
        !self.unsynced_crashes.is_empty() || self.missing > 0
    }

    /// Returns whether any disk was lost. If so, a version may have survived without its context (clock-reset rule).
    pub fn lost_any_disk(&self) -> bool {
        !self.losses.is_empty()
    }

    /// Returns the write with this id. Panics if there is none.
    pub fn write(&self, id: WriteId) -> &Write {
        &self.writes[id.0 as usize]
    }

    /// Returns whether the history contains this id.
    pub fn contains(&self, id: WriteId) -> bool {
        (id.0 as usize) < self.writes.len()
    }

    /// Returns the number of writes.
    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// Returns whether the history contains no writes.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Returns the writes of a key, oldest first.
    pub fn of_key(&self, key: usize) -> &[WriteId] {
        &self.by_key[key]
    }

    /// Returns the number of keys.
    pub fn keys(&self) -> usize {
        self.by_key.len()
    }

    /// Returns the replication factor N.
    pub fn replicas(&self) -> usize {
        self.replicas
    }

    /// Returns the writes that `id` is known to supersede, or `None` if they are unknown.
    pub fn past(&self, id: WriteId) -> Option<&WriteSet> {
        match &self.write(id).seen {
            Seen::Exactly(seen) | Seen::Claimed(seen) => Some(seen),
            Seen::Unknown => None,
        }
    }

    /// Returns the `observed` writes and all writes that they are known to supersede.
    pub fn causal_past(&self, observed: &WriteSet) -> WriteSet {
        let mut known = observed.clone();
        for id in observed.iter().filter(|id| self.contains(*id)) {
            if let Some(past) = self.past(id) {
                known.union(past);
            }
        }
        known
    }

    /// Returns whether the write was acknowledged and more copies were requested than can have been lost since.
    pub fn must_survive(&self, id: WriteId) -> bool {
        let write = self.write(id);
        let since = |times: &[Time]| times.iter().filter(|at| **at >= write.invoked).count();
        let lost = since(&self.losses) + since(&self.unsynced_crashes) + self.missing_copies(write);
        write.status == WriteStatus::Acknowledged && lost < write.copies
    }

    /// Returns the number of copies that may be on nodes that stay down. The copies of a sloppy write can be on any
    /// nodes.
    fn missing_copies(&self, write: &Write) -> usize {
        let minority = self.replicas - (self.replicas / 2 + 1);
        if write.strict { self.missing.min(minority) } else { self.missing }
    }

    /// Returns the writes that are accounted for if a key has the values `observed` at the time `horizon`.
    ///
    /// These are the observed writes, the deletes, the values that may have expired, and every write that one of these
    /// may supersede, transitively.
    pub fn accounted(&self, key: usize, observed: &WriteSet, horizon: Time) -> WriteSet {
        let mut accounted = observed.clone();
        let mut open: Vec<WriteId> = observed.iter().filter(|id| self.contains(*id)).collect();
        for id in self.possible(key, horizon) {
            let write = self.write(id);
            let has_expired = write.expires.is_some_and(|at| at.since(horizon) <= self.clock_spread);
            if (write.kind == WriteKind::Delete || has_expired) && accounted.insert(id) {
                open.push(id);
            }
        }
        while let Some(id) = open.pop() {
            let mut victims = match self.past(id) {
                Some(past) => past.clone(),
                None => self.possible(key, horizon).filter(|victim| self.may_cover(id, *victim)).collect(),
            };
            if let Some(possible) = self.maybe_superseded.get(&id) {
                victims.union(possible);
            }
            open.extend(victims.iter().filter(|victim| accounted.insert(*victim)).collect::<Vec<_>>());
        }
        accounted
    }

    /// Returns the writes of a key that may have taken effect by `horizon`.
    fn possible(&self, key: usize, horizon: Time) -> impl Iterator<Item = WriteId> + '_ {
        self.of_key(key).iter().copied().filter(move |id| {
            let write = self.write(*id);
            write.status != WriteStatus::NotWritten && write.invoked <= horizon
        })
    }

    /// Returns the writes that `survivors` are known to supersede. None of them may be live together with its
    /// successor.
    pub fn superseded_by(&self, survivors: impl Iterator<Item = WriteId>) -> WriteSet {
        let mut dead = WriteSet::default();
        for past in survivors.filter_map(|id| self.past(id)) {
            dead.union(past);
        }
        dead
    }

    /// Returns the acknowledged strict writes of a key that a strict read must cover, if it starts at `begun` with the
    /// quorum `reads`. `zone` is set for a local quorum.
    pub fn must_cover(
        &self,
        key: usize,
        reads: usize,
        zone: Option<u8>,
        begun: Time,
    ) -> impl Iterator<Item = WriteId> + '_ {
        self.of_key(key).iter().copied().filter(move |id| {
            let write = self.write(*id);
            let forgotten = self.unsynced_crashes.iter().any(|at| *at >= write.invoked);
            let overlaps = write.copies + reads > self.replicas || (zone.is_some() && zone == write.zone);
            let meets = write.strict && overlaps && !forgotten;
            meets && write.ended <= begun && self.must_survive(*id)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(seen: Seen) -> Write {
        Write {
            zone: None,
            key: 0,
            kind: WriteKind::Put,
            seen,
            invoked: Time(0),
            ended: Time::NEVER,
            status: WriteStatus::Pending,
            copies: 2,
            reads: 2,
            strict: true,
            expires: None,
        }
    }

    fn set(ids: &[WriteId]) -> WriteSet {
        ids.iter().copied().collect()
    }

    #[test]
    fn chain_that_ends_in_an_observed_value_accounts_for_missing_values() {
        let mut oracle = Oracle::new(1, 3);
        let a = oracle.begin(put(Seen::Exactly(set(&[]))));
        let b = oracle.begin(put(Seen::Exactly(set(&[a]))));
        let c = oracle.begin(put(Seen::Exactly(set(&[b]))));
        let d = oracle.begin(put(Seen::Exactly(set(&[]))));
        let accounted = oracle.accounted(0, &set(&[c]), Time(9));
        assert!(accounted.contains(a) && accounted.contains(b) && !accounted.contains(d));
    }

    #[test]
    fn delete_accounts_only_for_the_writes_it_observed() {
        let mut oracle = Oracle::new(1, 3);
        let a = oracle.begin(put(Seen::Exactly(set(&[]))));
        let b = oracle.begin(put(Seen::Exactly(set(&[]))));
        oracle.begin(Write { kind: WriteKind::Delete, ..put(Seen::Exactly(set(&[a]))) });
        let accounted = oracle.accounted(0, &set(&[]), Time(9));
        assert!(accounted.contains(a) && !accounted.contains(b));
    }

    #[test]
    fn expired_value_accounts_only_for_itself_and_its_past() {
        let mut oracle = Oracle::new(1, 3);
        let a = oracle.begin(put(Seen::Exactly(set(&[]))));
        let b = oracle.begin(Write { expires: Some(Time(5)), ..put(Seen::Exactly(set(&[a]))) });
        let c = oracle.begin(put(Seen::Exactly(set(&[]))));
        let before = oracle.accounted(0, &set(&[c]), Time(4));
        assert!(!before.contains(a) && !before.contains(b));
        let after = oracle.accounted(0, &set(&[]), Time(5));
        assert!(after.contains(a) && after.contains(b) && !after.contains(c));
        assert!(!oracle.accounted(0, &set(&[]), Time::NEVER).contains(c), "c has no TTL");
    }

    #[test]
    fn rejected_write_accounts_for_nothing() {
        let mut oracle = Oracle::new(1, 3);
        let a = oracle.begin(put(Seen::Exactly(set(&[]))));
        let b = oracle.begin(Write { kind: WriteKind::Delete, ..put(Seen::Exactly(set(&[a]))) });
        oracle.end(b, WriteStatus::NotWritten, Time(1));
        assert!(!oracle.accounted(0, &set(&[]), Time(9)).contains(a));
    }

    #[test]
    fn unacknowledged_plain_write_may_supersede_only_what_its_coordinator_had_read() {
        let mut oracle = Oracle::new(1, 3);
        let a = oracle.begin(put(Seen::Exactly(set(&[]))));
        let unread = oracle.begin(put(Seen::Exactly(set(&[]))));
        let b = oracle.begin(put(Seen::Unknown));
        assert!(!oracle.accounted(0, &set(&[b]), Time::NEVER).contains(a));
        oracle.record_execution(b, &set(&[a]));
        let accounted = oracle.accounted(0, &set(&[b]), Time::NEVER);
        assert!(accounted.contains(a) && !accounted.contains(unread));
        oracle.end(b, WriteStatus::Acknowledged, Time(2));
        assert!(!oracle.accounted(0, &set(&[b]), Time(9)).contains(a), "the response to b does not cover a");
        oracle.claim(b, a);
        assert!(oracle.accounted(0, &set(&[b]), Time(9)).contains(a));
    }

    #[test]
    fn disk_loss_exempts_only_writes_with_too_few_copies() {
        let mut oracle = Oracle::new(1, 3);
        let two = oracle.begin(put(Seen::Unknown));
        let one = oracle.begin(Write { copies: 1, ..put(Seen::Unknown) });
        oracle.end(two, WriteStatus::Acknowledged, Time(1));
        oracle.end(one, WriteStatus::Acknowledged, Time(1));
        assert!(oracle.must_survive(two) && oracle.must_survive(one));
        oracle.lose_disk(Time(5));
        assert!(oracle.must_survive(two) && !oracle.must_survive(one));
        oracle.lose_disk(Time(6));
        assert!(!oracle.must_survive(two));
    }

    #[test]
    fn unsynced_crash_costs_one_copy_and_read_your_writes() {
        let mut oracle = Oracle::new(1, 3);
        let a = oracle.begin(put(Seen::Unknown));
        oracle.end(a, WriteStatus::Acknowledged, Time(1));
        oracle.forget_unsynced(Time(5));
        assert!(oracle.must_survive(a) && oracle.must_cover(0, 2, None, Time(9)).count() == 0);
        oracle.forget_unsynced(Time(6));
        assert!(!oracle.must_survive(a));
    }

    #[test]
    fn missing_nodes_exempt_sloppy_writes_and_writes_with_few_copies() {
        let mut oracle = Oracle::new(1, 3);
        let strict = oracle.begin(put(Seen::Unknown));
        let sloppy = oracle.begin(Write { strict: false, ..put(Seen::Unknown) });
        let one = oracle.begin(Write { copies: 1, ..put(Seen::Unknown) });
        [strict, sloppy, one].into_iter().for_each(|id| oracle.end(id, WriteStatus::Acknowledged, Time(1)));
        oracle.set_missing_nodes(1);
        assert!(oracle.must_survive(strict) && oracle.must_survive(sloppy) && !oracle.must_survive(one));
        oracle.set_missing_nodes(3);
        assert!(oracle.must_survive(strict) && !oracle.must_survive(sloppy));
    }

    #[test]
    fn strict_read_must_cover_writes_acknowledged_before_it_started() {
        let mut oracle = Oracle::new(1, 3);
        let a = oracle.begin(put(Seen::Unknown));
        oracle.end(a, WriteStatus::Acknowledged, Time(10));
        assert_eq!(oracle.must_cover(0, 2, None, Time(10)).collect::<Vec<_>>(), [a]);
        assert_eq!(oracle.must_cover(0, 2, None, Time(9)).count(), 0);
        assert_eq!(oracle.must_cover(0, 1, None, Time(10)).count(), 0);
    }
}
