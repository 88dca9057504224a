//! Compares counters with a specification that remembers every increment, in random histories.

use super::{Counter, Increment};
use crate::base::WallTime;
use crate::causal::{Actor, Dot};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

const REPLICAS: usize = 3;

/// A counter together with the increments and removals that it should reflect.
#[derive(Debug, Clone, Default)]
struct State {
    counter: Counter,
    added: BTreeMap<Dot, Increment>,
    removed: BTreeSet<Dot>,
}

impl State {
    fn join(&mut self, other: &State) {
        let mut reversed = other.counter.clone();
        reversed.join(&self.counter);
        self.counter.join(&other.counter);
        assert_eq!(self.counter, reversed);
        assert!(self.counter.includes(&other.counter));
        self.added.extend(&other.added);
        self.removed.extend(&other.removed);
    }

    fn check(&self, now: WallTime) {
        let counts = |one: &&Increment| !self.removed.contains(&one.dot) && one.expires_at.is_none_or(|at| at > now);
        let expected = self.added.values().filter(counts).map(|one| i128::from(one.by)).reduce(|sum, by| sum + by);
        assert_eq!(self.counter.value(now), expected, "{self:?}");
        assert!(expected.is_none_or(|sum| self.counter.values().contains(&sum)), "queries would miss {self:?}");
        assert_eq!(Counter::decode(&self.counter.encode()).as_ref(), Some(&self.counter));
    }
}

#[derive(Debug, Default)]
struct Replica {
    state: State,
    run: u64,
    lost_through: u64,
    watermark: u64,
}

#[derive(Debug, Default)]
struct Cluster {
    replicas: [Replica; REPLICAS],
    /// The result of each write since the last purge, with its epoch. Any of them can arrive anywhere, repeatedly.
    sent: Vec<(u64, State)>,
    epoch: u64,
    watermark: u64,
    writes: u64,
    now: WallTime,
}

impl Cluster {
    fn write(&mut self, at: usize, change: impl FnOnce(&mut Replica, Dot)) {
        self.writes += 1;
        let replica = &mut self.replicas[at];
        let actor = Actor::from_random(self.epoch, 1 + at as u64 + replica.run * REPLICAS as u64);
        replica.state.counter.expire(self.now);
        replica.state.counter.fold(replica.watermark);
        change(replica, Dot { actor, counter: self.writes });
        self.sent.push((self.epoch, replica.state.clone()));
    }

    fn increment(&mut self, at: usize, by: i64, ttl: Option<u64>) {
        let expires_at = ttl.map(|ttl| WallTime(self.now.0 + ttl));
        self.write(at, |replica, dot| {
            let increment = Increment { dot, by, expires_at, lost_through: replica.lost_through };
            replica.state.counter.increment(increment);
            replica.state.added.insert(dot, increment);
        });
    }

    fn delete(&mut self, at: usize) {
        self.write(at, |Replica { state, .. }, dot| {
            state.counter.delete(dot);
            state.removed.extend(state.added.keys());
        });
    }

    fn deliver_below(&mut self, epoch: u64) {
        for (_, state) in self.sent.iter().filter(|(written_in, _)| *written_in < epoch) {
            for replica in &mut self.replicas {
                replica.state.join(state);
            }
        }
    }

    /// Completes a round of actor GC. Writes of the current epoch stay undelivered.
    fn collect(&mut self) {
        self.deliver_below(self.epoch);
        self.watermark = self.epoch;
    }

    /// Purges the tombstone on one replica. The others keep it, and pass it on with their next writes.
    fn purge(&mut self, at: usize) {
        self.deliver_below(u64::MAX);
        if self.replicas[at].state.counter.value(self.now).is_none() {
            self.sent.clear();
            self.replicas[at].state = State::default();
        }
    }

    fn step(&mut self, kind: u8, at: usize, number: i64) {
        let choice = number.unsigned_abs();
        match kind {
            0..5 => self.increment(at, number, None),
            5..7 => self.increment(at, number % 2, Some(1 + choice % 4)),
            7..9 => self.delete(at),
            9..12 => {
                if let Some((_, state)) = self.sent.iter().rev().nth(choice as usize % 12) {
                    self.replicas[at].state.join(state);
                }
            }
            12..14 => self.epoch += 1,
            14..16 => self.collect(),
            16..20 => self.replicas[at].watermark = self.watermark,
            20 => self.now.0 += 1,
            21 => self.purge(at),
            22 => {
                // The append fails after the write was sent.
                let before = self.replicas[at].state.clone();
                self.increment(at, number, None);
                self.replicas[at].state = before;
                self.replicas[at].lost_through = self.writes;
            }
            _ => {
                // The disk is rolled back or wiped. A bootstrap returns at least the collected writes.
                let snapshot = self.sent.get(choice as usize % 32).cloned().unwrap_or_default();
                self.replicas[at].state = snapshot.1;
                self.replicas[at].run += 1;
                self.deliver_below(self.watermark);
            }
        }
    }

    fn check(&self) {
        for replica in &self.replicas {
            replica.state.check(self.now);
        }
    }
}

fn dot(actor: u64) -> Dot {
    Dot { actor: Actor(actor), counter: 1 }
}

proptest! {
    #[test]
    fn value_is_the_sum_of_the_increments_that_are_neither_deleted_nor_expired(
        steps in proptest::collection::vec((0u8..24, 0..REPLICAS, any::<i64>()), 0..80),
    ) {
        let mut cluster = Cluster::default();
        for (kind, at, number) in steps {
            cluster.step(kind, at, number);
            cluster.check();
        }
        cluster.deliver_below(u64::MAX);
        cluster.check();
    }

    #[test]
    fn any_accepted_input_round_trips(bytes in proptest::collection::vec(prop_oneof![0u8..3, any::<u8>()], 0..40)) {
        if let Some(counter) = Counter::decode(&bytes) {
            prop_assert_eq!(Counter::decode(&counter.encode()), Some(counter));
        }
    }
}

/// A fold at the first watermark could not tell which of the folded increments the delete has seen.
#[test]
fn delete_that_is_concurrent_with_actor_gc_removes_only_what_it_has_seen() {
    let mut cluster = Cluster::default();
    cluster.increment(0, 10, None);
    cluster.deliver_below(1);
    cluster.increment(0, 1, None);
    cluster.epoch = 1;
    cluster.delete(1);
    for _ in 0..2 {
        cluster.collect();
        for at in [0, 2] {
            cluster.replicas[at].watermark = cluster.watermark;
            cluster.increment(at, 0, None);
        }
        cluster.epoch += 1;
    }
    cluster.deliver_below(u64::MAX);
    assert_eq!(cluster.replicas[1].state.counter.value(cluster.now), Some(1));
}

#[test]
fn size_is_bounded_over_a_thousand_restarts() {
    let mut counter = Counter::default();
    for run in 1..=1000 {
        let epoch = run / 16;
        counter.fold(epoch);
        for number in 1..=3 {
            let dot = Dot { actor: Actor::from_random(epoch, run), counter: number };
            counter.increment(Increment { dot, by: 1, expires_at: None, lost_through: 0 });
        }
        assert!(counter.subtotals() <= 32 && counter.encode().len() < 600);
    }
    assert_eq!(counter.value(WallTime(0)), Some(3000));
}

#[test]
fn alternating_deletes_and_increments_reuse_one_subtotal() {
    let mut cluster = Cluster::default();
    for _ in 0..20 {
        cluster.increment(0, 1, Some(100));
        cluster.delete(0);
        cluster.now.0 += 1;
    }
    assert_eq!(cluster.replicas[0].state.counter.subtotals(), 1);
}

#[test]
fn only_the_newest_assignment_counts() {
    let [mut one, other] = [1, 2].map(|actor| {
        let mut counter = Counter::default();
        counter.assign(dot(actor), WallTime(50), 7, None);
        counter
    });
    one.increment(Increment { dot: dot(3), by: 1, expires_at: None, lost_through: 0 });
    one.join(&other);
    assert_eq!(one.value(WallTime(50)), Some(8));

    one.assign(dot(4), WallTime(10), i128::MIN, Some(WallTime(60)));
    one.join(&other);
    assert_eq!(Counter::decode(&one.encode()).unwrap().value(WallTime(50)), Some(i128::MIN));
    one.expire(WallTime(60));
    one.join(&other);
    assert_eq!(one.value(WallTime(60)), None);
}

#[test]
fn late_delete_of_expired_increments_does_not_change_a_reused_subtotal() {
    let increment = |counter, by, at| Increment {
        dot: Dot { counter, ..dot(1) },
        by,
        expires_at: Some(WallTime(at)),
        lost_through: 0,
    };
    let mut later = Counter::default();
    later.increment(increment(1, 1, 50));
    let mut earlier = later.clone();
    later.increment(increment(2, 10, 50));
    later.delete(dot(2));
    earlier.delete(dot(3));
    earlier.increment(increment(3, 100, 90));
    earlier.join(&later);
    assert_eq!(earlier.value(WallTime(50)), Some(100));
}
