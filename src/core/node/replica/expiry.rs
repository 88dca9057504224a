//! Expired versions leave by an ordinary delete, which one replica coordinates (PROTOCOL R16).
//!
//! ```text
//! became durable here with a time to live --> agenda --due--> read the key --> delete that has seen
//! every key, slowly: restarts, a full agenda ----------------^                 the expired versions alone
//! ```
//!
//! Readers hide them at once; this gives their space back.

use super::NodeEvent;
use super::appends::{After, Apply};
use super::loads::{Look, UpdateStep};
use super::shard::{Origin, Shard, Turn};
use super::timers::Timer;
use crate::base::{Key, Mutation, NodeId, Now, Time, WallTime, broken};
use crate::causal::{DotSet, Filled, Object};
use crate::replication::{Command, Condition, Eligibility, Operation, Options};
use crate::ring::PartitionId;
use crate::store::RecordLocation;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Furthest that a node's wall clock may be from the median of the others' for it to remove anything: far beyond what
/// synchronised clocks differ, and no value lives much shorter than it was meant to.
const MAX_SKEW_MS: u64 = 5_000;

/// Most expiries remembered by a shard, at about 25 bytes each. Of more, the latest are left to the sweep.
const MAX_AGENDA: usize = 1 << 20;

/// Between two looks at what is due.
const INTERVAL: Duration = Duration::from_millis(250);

/// While nothing is about to expire, so many looks are taken at once: it is the wake-up that costs.
const LOOKS_AT_LEISURE: u32 = 4;

/// Longest that those wait for a round of exchange, to share its wake-up.
const LONGEST_LEISURE: Duration = Duration::from_secs(2);

/// Most keys read for it and removals under way: with the interval, some thousand a second, and few beside what clients may have open.
const MAX_REMOVALS: usize = 256;

/// Keys that the sweep reads at each look, 256 a second: a hundredth of a core if none is in the page cache. Of ten
/// million keys a node with two others removes for a third: that takes it four hours.
const SWEPT_KEYS: usize = 64;

/// Where nothing that expires was met lately there may be no such thing at all: then some 15 a second.
const SWEPT_KEYS_IN_VAIN: usize = 4;

/// What the sweep reads for each of these keys, on average: 4 MiB a second at most. Where values are larger it takes longer.
const SWEPT_BYTES_PER_KEY: usize = 16 << 10;

/// For so many looks a find counts as lately.
const LATELY: u32 = 240;

/// Partitions that the sweep passes at each look, if there is nothing to read in them.
const SWEPT_PARTITIONS: usize = 64;

/// From the end of a sweep to the next.
const SWEEP_REST: Duration = Duration::from_secs(3600);

/// What a shard knows of expiries.
#[derive(Debug)]
pub(super) struct Expiry {
    /// When versions that became durable in this process expire, with their keys' hashes.
    agenda: BTreeSet<(WallTime, u64)>,
    /// Where the sweep goes on: a partition, and a hash in it.
    swept: (PartitionId, u64),
    /// Not before then.
    sweeps_at: Time,
    /// Looks until the last find is long ago.
    lately: u32,
    clocks: Clocks,
}

/// The others' wall clocks, as milliseconds at this process' start: so a jump of the own clock is noticed at once, and
/// one of another's when it is next heard.
#[derive(Debug, Default)]
struct Clocks(BTreeMap<NodeId, i64>);

impl Expiry {
    /// `first` is the shard's first partition.
    pub(super) fn new(first: PartitionId) -> Expiry {
        let (agenda, clocks) = (BTreeSet::new(), Clocks::default());
        Expiry { agenda, swept: (first, 0), sweeps_at: Time::default(), lately: 0, clocks }
    }

    /// A key's new state is durable here.
    pub(super) fn published(&mut self, key: &Key, object: &Object) {
        for expires_at in object.versions.iter().filter_map(|version| version.content.expires_at) {
            self.remember(expires_at, key);
        }
    }

    fn remember(&mut self, expires_at: WallTime, key: &Key) {
        self.agenda.insert((expires_at, key.hash64()));
        if self.agenda.len() > MAX_AGENDA {
            self.agenda.pop_last();
        }
    }

    /// Another node's wall clock, as it was a moment ago.
    pub(super) fn heard_clock(&mut self, node: NodeId, wall: WallTime, now: Now) {
        self.clocks.0.insert(node, at_start(wall, now.time));
    }

    /// Is nothing due soon, and has the sweep, if one goes on, found nothing lately?
    fn is_at_leisure(&self, now: Now) -> bool {
        let soon = WallTime(now.wall.0.saturating_add(LONGEST_LEISURE.as_millis() as u64));
        self.agenda.first().is_none_or(|(at, _)| *at > soon) && (self.lately == 0 || now.time < self.sweeps_at)
    }

    fn take_due(&mut self, wall: WallTime, most: usize) -> Vec<u64> {
        let due = std::iter::from_fn(|| {
            self.agenda.first().filter(|(at, _)| *at <= wall).copied().inspect(|first| {
                self.agenda.remove(first);
            })
        });
        due.take(most).map(|(_, hash)| hash).collect()
    }
}

fn at_start(wall: WallTime, now: Time) -> i64 {
    i64::try_from(wall.0).unwrap_or(i64::MAX).saturating_sub_unsigned(now.0 / 1_000)
}

impl Clocks {
    /// Is this clock near the median of the others? Of two in the middle, near either. With nobody heard, nothing is
    /// known.
    fn agree_with(&self, clock: i64, others: impl Iterator<Item = i64>) -> bool {
        let mut others: Vec<i64> = others.collect();
        others.sort_unstable();
        let middle = [others.len().wrapping_sub(1) / 2, others.len() / 2];
        middle.iter().filter_map(|at| others.get(*at)).any(|other| clock.abs_diff(*other) <= MAX_SKEW_MS)
    }

    /// May this node judge by its own clock?
    fn trusts_own(&self, own: i64) -> bool {
        self.agree_with(own, self.0.values().copied())
    }

    /// Will that node trust its own, as far as is known here?
    fn trusts(&self, node: NodeId, own: i64) -> bool {
        let others = self.0.iter().filter(|(other, _)| **other != node).map(|(_, clock)| *clock);
        self.0.get(&node).is_none_or(|clock| self.agree_with(*clock, others.chain([own])))
    }
}

impl Shard {
    /// Time to look at what has expired.
    pub(super) fn expire(&mut self, turn: &mut Turn<'_>) {
        let (next, looks) = self.next_looks(turn.now);
        self.timers.set(next, Timer::Expiry);
        let view = std::sync::Arc::clone(&self.view);
        self.expiry.clocks.0.retain(|node, _| view.layout().node(*node).is_some());
        if !self.may_judge_expiry(turn.now) {
            return;
        }
        let writes = self.writes.values().filter(|write| write.origin == Some(Origin::Own)).count();
        let room =
            MAX_REMOVALS.saturating_sub(writes + self.loads.values().filter(|load| load.is_for_expiry()).count());
        if room == 0 {
            return;
        }
        for hash in self.expiry.take_due(turn.now.wall, room) {
            let partition = self.view.layout().partitioning.partition_of_hash(hash);
            if self.removes_expired(partition, turn.now) {
                let places: Vec<_> = self.replica(partition).table.index.candidates(hash).collect();
                places.into_iter().for_each(|place| self.look_slot(turn, partition, (hash, place), Look::Expiry));
            }
        }
        (0..looks).for_each(|_| self.sweep(turn));
    }

    /// When to look again, and for how many looks this one stands.
    fn next_looks(&self, now: Now) -> (Time, u32) {
        if !self.expiry.is_at_leisure(now) {
            return (now.time + INTERVAL, 1);
        }
        let (own, round) = (now.time + INTERVAL * LOOKS_AT_LEISURE, self.timers.time_of(Timer::Exchange));
        (if (own..=now.time + LONGEST_LEISURE).contains(&round) { round } else { own }, LOOKS_AT_LEISURE)
    }

    /// Is this node's clock right, as far as others can tell? Who shares nothing with anybody hears of no other clock.
    fn may_judge_expiry(&self, now: Now) -> bool {
        self.view.layout().copies() <= 1 || self.expiry.clocks.trusts_own(at_start(now.wall, now.time))
    }

    /// Is it on this replica to remove them? On the first primary that is up and whose clock is right; if two think
    /// so, both delete, which is as good as one. While it is filling nobody does.
    fn removes_expired(&mut self, partition: PartitionId, now: Now) -> bool {
        let (me, own) = (self.me.node, at_start(now.wall, now.time));
        let view = std::sync::Arc::clone(&self.view);
        let fit = |node: &&NodeId| **node == me || (view.is_up(**node) && self.expiry.clocks.trusts(**node, own));
        let first = view.layout().primaries(partition).iter().find(fit);
        first == Some(&me) && self.replica(partition).counts()
    }

    /// Looks at the next few of all keys.
    fn sweep(&mut self, turn: &mut Turn<'_>) {
        if turn.now.time < self.expiry.sweeps_at {
            return;
        }
        let keys = if self.expiry.lately > 0 { SWEPT_KEYS } else { SWEPT_KEYS_IN_VAIN };
        self.expiry.lately = self.expiry.lately.saturating_sub(1);
        for _ in 0..SWEPT_PARTITIONS {
            let (partition, from) = self.expiry.swept;
            if partition.0 >= self.view.layout().partitioning.count() {
                self.expiry.swept = (PartitionId(self.me.shard as u32), 0);
                self.expiry.sweeps_at = turn.now.time + SWEEP_REST;
                return;
            }
            let next_partition = (PartitionId(partition.0 + self.me.shards as u32), 0);
            if !self.removes_expired(partition, turn.now) {
                self.expiry.swept = next_partition;
                continue;
            }
            let index = &self.replica(partition).table.index;
            let mut bytes = 0;
            let fits = |(_, place): &(u64, RecordLocation)| {
                let before = bytes;
                bytes += place.length as usize;
                before < keys * SWEPT_BYTES_PER_KEY
            };
            let slots: Vec<_> = index.from(from).take(keys).take_while(fits).collect();
            let last = slots.last().map(|(hash, _)| *hash);
            let next = last.and_then(|last| index.from(last).map(|(hash, _)| hash).find(|hash| *hash > last));
            self.expiry.swept = next.map_or(next_partition, |hash| (partition, hash));
            if !slots.is_empty() {
                return slots.into_iter().for_each(|slot| self.look_slot(turn, partition, slot, Look::Expiry));
            }
        }
    }

    /// A key as it is: what has expired of it goes, what will is remembered.
    pub(super) fn remove_expired(&mut self, turn: &mut Turn<'_>, partition: PartitionId, key: Key, mut state: Filled) {
        if state.versions.iter().any(|version| version.content.expires_at.is_some()) {
            self.expiry.lately = LATELY;
        }
        // The clock may have jumped while the key was read.
        if !self.may_judge_expiry(turn.now) {
            return;
        }
        let mut expired = DotSet::EMPTY;
        for version in &state.versions {
            match version.content.expires_at {
                Some(at) if at <= turn.now.wall => expired.insert(version.dot),
                Some(at) => self.expiry.remember(at, &key),
                None => {}
            }
        }
        if expired.is_empty() {
            return;
        }
        turn.notice(NodeEvent::VersionExpired);
        if broken(Mutation::ExpiryDropsLocally) {
            state.versions.retain(|version| !expired.contains(version.dot));
            let apply = Apply { key: key.clone(), state, dots: DotSet::EMPTY, after: After::Nothing };
            return self.update(turn, partition, &key, UpdateStep::Apply(apply));
        }
        let seen = (!broken(Mutation::ExpiryTakesAll)).then_some(expired);
        let operation = Operation::Write { content: None, seen, condition: Condition::Always };
        self.begin_write(
            turn,
            Origin::Own,
            Command { key, operation, options: Options::default() },
            Eligibility::Complete,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clocks(others: &[i64]) -> Clocks {
        Clocks((1..).map(NodeId).zip(others.iter().copied()).collect())
    }

    #[test]
    fn a_clock_far_from_the_median_of_the_others_is_not_trusted() {
        let bound = MAX_SKEW_MS as i64;
        for (others, trusted) in [
            (&[][..], false),
            (&[bound], true),
            (&[bound + 1], false),
            (&[-bound - 1, -bound - 1], false),
            (&[0, i64::MAX], true),
            (&[-9 * bound, 1, 9 * bound], true),
            (&[0, 9 * bound, 9 * bound], false),
        ] {
            assert_eq!(clocks(others).trusts_own(0), trusted, "{others:?}");
        }
    }

    #[test]
    fn of_three_nodes_the_two_that_agree_pass_over_the_third() {
        let far = 9 * MAX_SKEW_MS as i64;
        assert!(!clocks(&[far, 0]).trusts(NodeId(1), 0) && clocks(&[far, 0]).trusts(NodeId(2), 0));
        assert!(clocks(&[far]).trusts(NodeId(7), 0), "nothing is known of it");
    }

    #[test]
    fn the_agenda_gives_what_is_due_in_order_and_forgets_the_latest() {
        let mut expiry = Expiry::new(PartitionId(0));
        expiry.agenda.extend([(WallTime(5), 50), (WallTime(3), 30), (WallTime(9), 90)]);
        assert_eq!(expiry.take_due(WallTime(5), 1), [30]);
        assert_eq!(expiry.take_due(WallTime(5), 9), [50]);
        assert_eq!(expiry.take_due(WallTime(8), 9), [0; 0]);
        expiry.agenda = (0..MAX_AGENDA as u64).map(|at| (WallTime(at), 1)).collect();
        expiry.remember(WallTime(0), &Key::new("k").unwrap());
        let last = (WallTime(MAX_AGENDA as u64 - 2), 1);
        assert_eq!((expiry.agenda.len(), expiry.agenda.last()), (MAX_AGENDA, Some(&last)));
    }
}
