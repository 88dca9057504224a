//! Replicas whose clocks are equal and whose data are not (PROTOCOL R20).
//!
//! Between replicas without leftovers that cannot be: an alarm, and they list each other. Where a key has seen more than the clock, the write may be on its
//! way. Or it never comes: its coordinator gave the partition up, nobody had acknowledged it, and one replica had pulled what it did. So
//! what is still unequal under the same clock when it is compared again is listed, too.

use super::NodeEvent;
use super::shard::Turn;
use crate::base::NodeId;
use crate::replication::ClockReport;
use crate::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};

/// What a replica was compared by.
#[derive(Debug, Clone, Copy)]
pub(super) struct Compared {
    pub(super) clock_hash: u64,
    /// It had keys that had seen more than the clock.
    pub(super) leftovers: bool,
}

/// The clocks under which data were unequal when a peer with leftovers was last compared.
#[derive(Debug, Default)]
pub(super) struct Suspects(BTreeMap<(PartitionId, NodeId), u64>);

impl Suspects {
    /// Those of the reported partitions that have to be listed for their data. A report of an equal clock says that the data differ.
    pub(super) fn unequal(
        &mut self,
        turn: &mut Turn<'_>,
        peer: NodeId,
        asked: &BTreeMap<PartitionId, Compared>,
        reports: &[ClockReport],
    ) -> BTreeSet<PartitionId> {
        let mut unequal = BTreeSet::new();
        for report in reports {
            let clock_hash = report.clock.hash64();
            let Some(compared) = asked.get(&report.partition).filter(|asked| asked.clock_hash == clock_hash) else {
                continue;
            };
            let certain = !compared.leftovers && !report.has_residuals;
            if certain {
                turn.notice(NodeEvent::DataHashesDiffer);
            }
            // Without leftovers the peer has nothing to teach that this node does not know. It lists this one.
            let stays = report.has_residuals && self.0.insert((report.partition, peer), clock_hash) == Some(clock_hash);
            if certain || stays {
                unequal.insert(report.partition);
            }
        }
        unequal
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{Now, Time, WallTime};
    use crate::causal::DotSet;
    use crate::node::Effect;

    const PARTITION: PartitionId = PartitionId(3);

    /// Whether the replica is to be listed, and whether there is an alarm.
    fn compare(suspects: &mut Suspects, leftovers: [bool; 2], asked_with: u64) -> (bool, bool) {
        let [own, theirs] = leftovers;
        let asked = [(PARTITION, Compared { clock_hash: asked_with, leftovers: own })].into();
        let clock = DotSet::default();
        let report = ClockReport { partition: PARTITION, clock, complete: true, has_residuals: theirs, resets: 0 };
        let mut effects = Vec::new();
        let now = Now { time: Time(1), wall: WallTime(1) };
        let unequal = suspects.unequal(&mut Turn { now, effects: &mut effects }, NodeId(7), &asked, &[report]);
        (unequal.contains(&PARTITION), effects.iter().any(|effect| matches!(effect, Effect::Event(_))))
    }

    #[test]
    fn without_leftovers_unequal_data_are_an_alarm_and_listed_at_once() {
        assert_eq!(compare(&mut Suspects::default(), [false, false], DotSet::default().hash64()), (true, true));
    }

    #[test]
    fn with_leftovers_they_are_listed_if_they_stay_so() {
        let equal = DotSet::default().hash64();
        let mut suspects = Suspects::default();
        assert_eq!(compare(&mut suspects, [false, true], equal), (false, false));
        assert_eq!(compare(&mut suspects, [false, true], equal), (true, false));
        assert_eq!(compare(&mut suspects, [true, false], equal), (false, false), "the other one lists");
    }

    #[test]
    fn a_clock_that_differs_says_nothing_of_the_data() {
        let other = !DotSet::default().hash64();
        assert_eq!(compare(&mut Suspects::default(), [false, false], other), (false, false));
    }
}
