//! Records detection times and false positives.

use dunlin_model::base::Time;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The crashes of a run, and the nodes that have detected each one.
#[derive(Debug, Default)]
pub(super) struct DetectionLog {
    open: BTreeMap<u32, Death>,
    pub(super) results: Results,
}

/// The observations of one run.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Results {
    /// For each crash, the time until all nodes had detected it.
    pub(super) detection_times: Vec<Duration>,
    /// The number of crashes that some node had not detected when the crashed node restarted.
    pub(super) missed: u64,
    /// Each (node, incarnation) that was declared down while it was alive.
    pub(super) false_deaths: BTreeSet<(u32, u64)>,
    /// Each (node, incarnation) that was suspected while it was alive.
    pub(super) false_suspicions: BTreeSet<(u32, u64)>,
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
            self.results.false_deaths.insert((node, incarnation));
            return;
        };
        death.unaware.remove(&observer);
        self.settle(node, now, inactive);
    }

    /// Records a suspicion of `node`, which is a false positive unless `node` has crashed.
    pub(super) fn suspected(&mut self, node: u32, incarnation: u64) {
        if !self.open.contains_key(&node) {
            self.results.false_suspicions.insert((node, incarnation));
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
            self.results.detection_times.push(now.since(death.at));
            death.at = Time::NEVER;
        }
    }

    /// Records that a crashed node has restarted.
    pub(super) fn restarted(&mut self, node: u32) {
        if self.open.remove(&node).is_some_and(|death| death.at != Time::NEVER) {
            self.results.missed += 1;
        }
        // A restarted node does not have to detect crashes that happened before its start.
        for death in self.open.values_mut() {
            death.unaware.remove(&node);
        }
    }
}
