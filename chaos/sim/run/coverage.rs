//! What a range of seeds should have seen: one that never stored a hint has tested no hints.

use crate::engine::Counters;

/// Names of counters, by the number of seeds in any range that sees them: twenty times as many, or nearly, as it takes on average. A range misses one
/// by chance once in ten million.
const EXPECTED: &[(u64, &[&str])] = &[
    (
        100,
        &[
            "HintStored",
            "HintDrained",
            "ReadRepaired",
            "ExchangeByDots",
            "ExchangeByListing",
            "ExchangeAborted",
            "PartitionCompleted",
            "PartitionSealed",
            "ActorRenewed",
            "VersionExpired",
            "answer: three siblings",
            "answer: outcome unknown",
            "answer: too few replicas",
            "fault: Crash",
            "fault: PowerCut",
            "fault: Pause",
            "fault: Wipe",
            "fault: SyncError",
            "fault: Partition",
            "fault: ClockJump",
            "message: Lost",
            "message: Late",
            "message: Doubled",
            "message: Replayed",
            "disk: log poisoned",
            "disk: reserve reached",
            "disk: reserve left",
            "compaction: installed",
            "compaction: retired",
            "compaction: retired with its deletes",
            "job: taken over",
            "detector: a living node suspected or condemned",
            "detector: alive again",
        ],
    ),
    (
        500,
        &[
            "PartitionVoided",
            "PartitionDropped",
            "answer: disk full",
            "fault: Rot",
            "partition: ring",
            "connection: reset, with messages on their way",
            "clock: stands still",
            "clock: strobes",
            "read repair: several others",
            "fault: WrongVerdict",
            "compaction: given up",
            "compaction: choosing, then the process ends",
            "compaction: copying, then the process ends",
            "job: handed out, then the process ends",
            "job: done, then the process ends",
            "layout: change applied",
            "layout: another operator was first",
            "opening: Poisoned",
            "opening: Damage",
            "opening: MachineRestart",
            "calm: a node left behind",
        ],
    ),
    (
        2_500,
        &[
            "HintRefused",
            "layout: waits for a full disk",
            "HintInherited",
            "backup: restored",
            "compaction: copied, then the process ends",
            "compaction: installed, then the process ends",
            "compaction: relocating, then the process ends",
            "compaction: relocated, then the process ends",
            "job: taken over, then the process ends",
            "layout: change applied under a partition",
            "layout: node died for good",
            "layout: death declared",
            "opening: TornTail",
            "opening: a segment set aside",
            "scrub: damage repaired",
        ],
    ),
    (
        10_000,
        &[
            "answer: overloaded",
            "layout: a dead node came back and was told",
            "layout: node died for good during a change",
            "scrub: a suspect",
            "scrub: key file mended",
            "scrub: left to an opening",
        ],
    ),
];

/// What so many seeds, from any range, should have seen and have not.
pub fn missing_coverage(tally: &Counters, seeds: u64) -> Vec<&'static str> {
    let due = EXPECTED.iter().filter(|(enough, _)| *enough <= seeds);
    due.flat_map(|(_, names)| tally.missing(names)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_range_that_has_seen_nothing_is_reported_and_a_short_one_is_not() {
        assert_eq!(missing_coverage(&Counters::default(), 99), Vec::<&str>::new());
        let mut tally = Counters::default();
        let all = missing_coverage(&tally, u64::MAX);
        tally.count("HintStored");
        assert_eq!(missing_coverage(&tally, u64::MAX).len(), all.len() - 1);
    }
}
