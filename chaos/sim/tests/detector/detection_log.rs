//! Records detection times and false positives.

use dunlin_core::base::Time;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The crashes of a run, and the nodes that have detected each one.
#[derive(Debug, Default)]
pub(super) struct DetectionLog {
    open: BTreeMap<u32, Death>,
    /// For each crash, the time until all nodes had detected it.
    detection_times: Vec<Duration>,
    /// The number of crashes that some node had not detected when the crashed node restarted.
    missed: u64,
    /// Each (node, incarnation) that was declared down while it was alive.
    false_deaths: BTreeSet<(u32, u64)>,
    /// Each (node, incarnation) that was suspected while it was alive.
    false_suspicions: BTreeSet<(u32, u64)>,
}

#[derive(Debug)]
struct Death {
    at: Time,
    unaware: BTreeSet<u32>,
}

impl DetectionLog {
    /// Records a crash of `node` that `others` must detect.
    pub(super) fn died(&mut self, node: u32, at: Time, others: BTreeSet<u32>) {
        self.open.insert(node, Death { at, unaware: others });
    }

    /// Records that `observer` has declared `node` down, which is a false positive unless `node` has crashed.
    ///
    /// A crash counts as detected once every node outside `inactive` has detected it.
    pub(super) fn down(&mut self, observer: u32, node: u32, incarnation: u64, now: Time, inactive: &BTreeSet<u32>) {
        let Some(death) = self.open.get_mut(&node) else {
            self.false_deaths.insert((node, incarnation));
            return;
        };
        death.unaware.remove(&observer);
        self.settle(node, now, inactive);
    }

    /// Records a suspicion of `node`, which is a false positive unless `node` has crashed.
    pub(super) fn suspected(&mut self, node: u32, incarnation: u64) {
        if !self.open.contains_key(&node) {
            self.false_suspicions.insert((node, incarnation));
        }
    }

    /// Completes the crashes that only `inactive` nodes have not detected. Call it when a node crashes or stalls.
    pub(super) fn recheck(&mut self, now: Time, inactive: &BTreeSet<u32>) {
        let open: Vec<u32> = self.open.keys().copied().collect();
        open.into_iter().for_each(|node| self.settle(node, now, inactive));
    }

    fn settle(&mut self, node: u32, now: Time, inactive: &BTreeSet<u32>) {
        let Some(death) = self.open.get_mut(&node) else { return };
        let known = death.unaware.len() <= inactive.len() && death.unaware.is_subset(inactive);
        if known && death.at != Time::NEVER {
            self.detection_times.push(now.since(death.at));
            death.at = Time::NEVER;
        }
    }

    /// Records that a crashed node has restarted.
    pub(super) fn restarted(&mut self, node: u32) {
        if self.open.remove(&node).is_some_and(|death| death.at != Time::NEVER) {
            self.missed += 1;
        }
        // A restarted node does not have to detect crashes that happened before its start.
        for death in self.open.values_mut() {
            death.unaware.remove(&node);
        }
    }

    /// Discards the measurements, but keeps the set of crashed nodes.
    pub(super) fn reset(&mut self) {
        self.detection_times.clear();
        self.missed = 0;
        self.false_deaths.clear();
        self.false_suspicions.clear();
    }

    /// Returns the detection times in ascending order.
    pub(super) fn detection_times(&self) -> Vec<Duration> {
        let mut times = self.detection_times.clone();
        times.sort_unstable();
        times
    }

    /// Returns the number of crashes that were not detected by all nodes within [`super::case::DEAD_FOR`].
    pub(super) fn missed(&self) -> u64 {
        self.missed
    }

    /// Returns the node of each false positive.
    pub(super) fn false_deaths(&self) -> impl Iterator<Item = u32> {
        self.false_deaths.iter().map(|(node, _)| *node)
    }

    /// Returns the number of false suspicions.
    pub(super) fn false_suspicions(&self) -> u64 {
        self.false_suspicions.len() as u64
    }
}
