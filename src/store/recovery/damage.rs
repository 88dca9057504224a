//! The partitions that lost records have affected.

use crate::format::location::Sequence;
use crate::segment::identifiers::{Identifier, RecordKind};
use dunlin_model::causal::Intervals;
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};

/// A set of partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Partitions {
    Only(BTreeSet<PartitionId>),
    All,
}

/// The state that recovery cannot trust.
#[derive(Debug, Clone)]
pub(super) struct Damage {
    /// The partitions that must bootstrap (clock-reset rule).
    pub(super) clocks: Partitions,
    /// Those of them whose last vote may be lost (lost-vote rule). The checkpoint has the votes of sealed segments.
    pub(super) votes: Partitions,
}

impl Partitions {
    pub(super) fn contains(&self, partition: PartitionId) -> bool {
        match self {
            Partitions::Only(partitions) => partitions.contains(&partition),
            Partitions::All => true,
        }
    }

    pub(super) fn insert(&mut self, partition: PartitionId) {
        if let Partitions::Only(partitions) = self {
            partitions.insert(partition);
        }
    }
}

impl Damage {
    pub(super) const TOTAL: Damage = Damage { clocks: Partitions::All, votes: Partitions::All };

    /// Returns the damage from the `missing` records of the unsealed segments. It is total unless each has an identifier.
    /// `lost` also has the records that earlier recoveries have lost.
    pub(super) fn of_tail<'a>(
        identifiers: impl Iterator<Item = &'a Identifier>,
        missing: &Intervals,
        lost: &Intervals,
    ) -> Damage {
        let mut identified = Intervals::default();
        let mut damaged = Vec::new();
        let mut intact_votes: BTreeMap<PartitionId, Sequence> = BTreeMap::new();
        for record in identifiers {
            if missing.contains(record.sequence.0) {
                identified.insert(record.sequence.0);
                damaged.push(record);
            } else if record.kind == RecordKind::Vote && !lost.contains(record.sequence.0) {
                intact_votes.insert(record.partition, record.sequence);
            }
        }
        if identified != *missing {
            return Damage::TOTAL;
        }
        let mut clocks = BTreeSet::new();
        let mut votes = BTreeSet::new();
        for Identifier { sequence, partition, kind } in damaged {
            // Each vote replaces all earlier ones.
            let loses_vote = *kind != RecordKind::Data && intact_votes.get(partition) < Some(sequence);
            if loses_vote {
                votes.insert(*partition);
            }
            if loses_vote || *kind != RecordKind::Vote {
                clocks.insert(*partition);
            }
        }
        Damage { clocks: Partitions::Only(clocks), votes: Partitions::Only(votes) }
    }
}
