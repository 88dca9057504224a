//! The results of recovery.

use crate::format::finding::FindingKind;
use crate::{Finding, PartitionTable, RecordLocation, Sequence};
use dunlin_model::base::{Key, NodeId};
use dunlin_model::causal::{Actor, DotSet, Outline};
use dunlin_model::ring::PartitionId;
use serde::Serialize;
use std::collections::BTreeMap;

/// The state rebuilt from the log. All of it is durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The actor under which new dots are allocated.
    pub actor: Actor,
    /// Whether the store kept its previous actor.
    pub outcome: OpenOutcome,
    /// The tables of all partitions that have at least one record.
    pub tables: BTreeMap<PartitionId, PartitionTable>,
    /// The hints that some target has not acknowledged yet.
    pub hints: BTreeMap<Sequence, RecoveredHint>,
    /// Whether partitions without a table are complete. True for a store that was created complete and has never been
    /// reset or restored.
    pub complete_by_default: bool,
    /// The problems that recovery found.
    pub findings: Vec<Finding>,
    /// The bytes that the previous run gave to [`crate::Log::save_change_log`], if the store has not changed since.
    /// [`crate::Opened::renew_actor`] sets it.
    pub change_log: Option<Vec<u8>>,
}

impl Recovered {
    /// Returns the number of durable records that recovery found missing or corrupt.
    pub fn lost_records(&self) -> u64 {
        self.findings
            .iter()
            .filter(|finding| finding.kind == FindingKind::LostRecords)
            .map(|finding| finding.bytes)
            .sum()
    }

    /// Returns the state of a new store whose partitions are complete.
    pub fn empty(actor: Actor) -> Recovered {
        Recovered {
            actor,
            outcome: OpenOutcome::New,
            tables: BTreeMap::new(),
            hints: BTreeMap::new(),
            complete_by_default: true,
            findings: Vec::new(),
            change_log: None,
        }
    }
}

/// Whether recovery kept the store's actor (unique-dot rule).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenOutcome {
    /// The directory held no store.
    New,
    /// All counters were recovered with certainty, so recovery keeps the actor. A node still replaces it with
    /// [`crate::Opened::renew_actor`].
    SameActor,
    /// Some allocated dots may have been lost, so the store uses a new actor.
    NewActor {
        /// The reason why dots may have been lost.
        reason: RotationReason,
    },
}

impl OpenOutcome {
    /// Returns whether the machine restarted while acknowledged records were not synced yet.
    pub fn may_have_lost_unsynced_records(self) -> bool {
        self == OpenOutcome::NewActor { reason: RotationReason::MachineRestart }
    }
}

/// The reason why recovery gave an existing store a new actor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RotationReason {
    /// Durable records or segments are missing or corrupt. The clocks of their partitions are reset, or all clocks if
    /// those partitions are unknown.
    Corruption,
    /// A write or sync failed in the last process, or an earlier repair was interrupted. All clocks are reset.
    Poisoned,
    /// The directory is a backup. Its clocks and data are consistent but old, so the clocks are kept and all partitions
    /// bootstrap.
    Restored,
    /// The manifest is missing, corrupt or older than the log. All clocks are reset.
    ManifestLost,
    /// The machine rebooted while the log was open without `fsync`. The end of the log may be lost, but clocks and data
    /// still agree, so the clocks are kept.
    MachineRestart,
    /// The last write is incomplete. Corruption of the last acknowledged batch would look the same, so the counters are
    /// uncertain. The clocks are kept.
    TornTail,
}

impl RotationReason {
    /// Returns whether clocks must be reduced to the dots of intact live versions (clock-reset rule).
    pub fn resets_clocks(self) -> bool {
        !matches!(self, RotationReason::Restored | RotationReason::MachineRestart | RotationReason::TornTail)
    }

    /// Returns whether acknowledged records may be missing. If so, this replica must bootstrap before it counts toward
    /// read quorums (complete-replica rule).
    pub fn requires_bootstrap(self) -> bool {
        self.resets_clocks() || self == RotationReason::Restored
    }
}

/// A pending hint found by recovery. Its value stays on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredHint {
    /// The partition of the hinted key.
    pub partition: PartitionId,
    /// The targets that have not acknowledged the hint. Never empty.
    pub targets: Vec<NodeId>,
    /// The hinted key.
    pub key: Key,
    /// The dots of the hinted write.
    pub dots: DotSet,
    /// The hinted state without its values. The fallback's next write to the key builds on it.
    pub outline: Outline,
    /// The location of the hint's record. Its length is used as the hint's size.
    pub location: RecordLocation,
}
