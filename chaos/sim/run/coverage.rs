//! Coverage assertions: events that any sufficiently long range of seeds must produce.
//!
//! For example, a range of seeds that never stores a hint has not tested hinted handoff.

use crate::engine::Counters;
use dunlin_core::node::NodeEvent;
use dunlin_store::RotationReason;

/// Counter names, grouped by the number of seeds that must produce them. That number is about 20 times the mean, so a
/// range misses a counter by chance about once in ten million.
const EXPECTED: &[(u64, &[&str])] = &[
    (100, &["listing: completed", "listing: read from one replica", "listing: quorum read", "listing: query matched"]),
    (500, &["listing: page repeated", "listing: unstored keys merged", "listing: transaction committed"]),
    (500, &["listing: reversed", "listing: page is a snapshot", "listing: transaction within a partition key"]),
    (500, &["listing: within a partition key", "watch: events within a group", "watch: events of several prefixes"]),
    (500, &["watch: change log saved"]),
    (10_000, &["listing: expiry validated"]),
    (100, &["counter: incremented", "counter: concurrent versions read", "counter: deleted"]),
    (500, &["counter: incremented with hints", "counter: deleted with an ETag", "counter: listed", "counter: watched"]),
    (2_500, &["counter: folded version read"]),
    (10_000, &["counter: folded and concurrent versions read"]),
    (500, &["lock: granted", "lock: granted in turn", "lock: not granted", "lock: renewed", "lock: lost"]),
    (500, &["lock: long poll", "idempotency: applied", "idempotency: key reused"]),
    (500, &["idempotency: outcome found without space"]),
    (500, &["snapshot: completed", "snapshot: key copied again", "snapshot: pause Committed"]),
    (2_500, &["snapshot: pause Interrupted", "snapshot: changes missed"]),
    (500, &["chunked: value written", "chunked: value read", "chunked: garbage deleted", "chunked: audit passed"]),
    (
        100,
        &[
            "response: three siblings",
            "response: outcome unknown",
            "response: too few replicas",
            "fault: Crash",
            "fault: PowerCut",
            "fault: Pause",
            "fault: DiskLoss",
            "fault: SyncError",
            "fault: Partition",
            "fault: ClockJump",
            "message: Lost",
            "message: Late",
            "message: Duplicated",
            "message: Replayed",
            "disk: log poisoned",
            "disk: below reserve",
            "disk: above reserve",
            "compaction: installed",
            "compaction: retired",
            "compaction: retired, deletes dropped",
            "job: committed",
            "detector: false positive",
            "detector: alive again",
            "watch: key changed",
            "watch: reset",
        ],
    ),
    (
        500,
        &[
            "response: disk full",
            "fault: Corruption",
            "partition: ring",
            "connection: reset with messages in transit",
            "clock: frozen",
            "clock: strobing",
            "read repair: several replicas",
            "fault: WrongDetection",
            "compaction: abandoned",
            "compaction: choosing, then process exit",
            "compaction: copying, then process exit",
            "job: started, then process exit",
            "job: done, then process exit",
            "layout: change applied",
            "layout: concurrent change won",
            "liveness: node stays down",
            "progress: only a majority healed",
            "progress: node stalled",
            "progress: disks filled",
            "progress: majority lost",
            "layout: revert requested",
            "memory: one node restarted",
        ],
    ),
    (
        2_500,
        &[
            "layout: write deferred by a full disk",
            "backup: restored",
            "rollback: to a snapshot",
            "rollback: to the first-day directory",
            "rollback: detected",
            "compaction: copied, then process exit",
            "compaction: installed, then process exit",
            "compaction: relocating, then process exit",
            "compaction: relocated, then process exit",
            "job: committed, then process exit",
            "versions: node downgraded",
            "versions: upgrade requested",
            "versions: old binary refused",
            "layout: change applied during a partition",
            "layout: node failed permanently",
            "layout: node declared dead",
            "layout: static shards requested",
            "recovery: segment quarantined",
            "scrub: corruption repaired",
        ],
    ),
    (
        10_000,
        &[
            "response: overloaded",
            "layout: dead node restarted and was rejected",
            "layout: node failed permanently during a change",
            "scrub: suspect segment",
            "scrub: key file rebuilt",
            "scrub: deferred to recovery",
        ],
    ),
];

/// Like [`EXPECTED`], for the events of the core.
const EXPECTED_EVENTS: &[(u64, NodeEvent)] = &[
    (100, NodeEvent::HintStored),
    (100, NodeEvent::HintDelivered),
    (100, NodeEvent::ReadRepaired),
    (100, NodeEvent::AntiEntropyByDots),
    (100, NodeEvent::AntiEntropyFullSync),
    (100, NodeEvent::AntiEntropyAborted),
    (100, NodeEvent::PartitionCompleted),
    (100, NodeEvent::ActorsCollected),
    (100, NodeEvent::ActorRotated),
    (100, NodeEvent::VersionExpired),
    (100, NodeEvent::StrongRoundChosen),
    (100, NodeEvent::TransactionCommitted),
    (500, NodeEvent::TransactionAborted),
    (500, NodeEvent::VotersChanged),
    (500, NodeEvent::PartitionReset),
    (500, NodeEvent::PartitionDropped),
    (500, NodeEvent::PartitionPrecopied),
    (500, NodeEvent::TransfersBackedOff),
    (2_500, NodeEvent::RegisterRebuilt),
    (2_500, NodeEvent::HintRefused),
    (2_500, NodeEvent::HintRedirected),
];

/// Like [`EXPECTED`], for the reasons why recovery switches to a new actor.
const EXPECTED_RECOVERIES: &[(u64, RotationReason)] = &[
    (500, RotationReason::Poisoned),
    (500, RotationReason::Corruption),
    (500, RotationReason::MachineRestart),
    (2_500, RotationReason::TornTail),
];

/// Returns the counters that are zero although a range of `seeds` seeds should have produced them.
pub fn missing_coverage(counters: &Counters, seeds: u64) -> Vec<String> {
    let names = EXPECTED.iter().flat_map(|(min, names)| names.iter().map(move |name| (*min, (*name).to_owned())));
    let events = EXPECTED_EVENTS.iter().map(|(min, event)| (*min, format!("{event:?}")));
    let recoveries = EXPECTED_RECOVERIES.iter().map(|(min, reason)| (*min, format!("recovery: {reason:?}")));
    let expected = names.chain(events).chain(recoveries).filter(|(min, _)| *min <= seeds);
    expected.map(|(_, name)| name).filter(|name| counters.get(name) == 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_counters_are_reported_only_for_long_ranges() {
        assert_eq!(missing_coverage(&Counters::default(), 99), Vec::<&str>::new());
        let mut counters = Counters::default();
        let all = missing_coverage(&counters, u64::MAX);
        counters.count("HintStored");
        assert_eq!(missing_coverage(&counters, u64::MAX).len(), all.len() - 1);
    }
}
