//! Remembers the partitions whose strong keys need a forced recovery, for status reports.

use dunlin_model::base::Time;
use dunlin_model::ring::PartitionId;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a failed election counts as evidence. Owners without a vote repeat it every few seconds.
const LOST_VOTES_LEASE: Duration = Duration::from_secs(30);

/// State that a proposer did not find, although all owners responded from complete replicas.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Loss {
    /// A majority of the votes.
    Votes,
    /// A chosen write.
    Revision,
}

/// For each affected partition, the generation of its register and the time until which the loss is reported.
#[derive(Debug, Default)]
pub(super) struct Losses(BTreeMap<PartitionId, (u64, Time)>);

impl Losses {
    pub(super) fn record(&mut self, now: Time, generation: u64, partition: PartitionId, loss: Loss) {
        let until = match loss {
            Loss::Votes => now + LOST_VOTES_LEASE,
            Loss::Revision => Time::NEVER,
        };
        self.0.insert(partition, (generation, until));
    }

    /// Returns the partitions with a loss in `generation`.
    pub(super) fn partitions(&self, now: Time, generation: u64) -> Vec<PartitionId> {
        let current = self.0.iter().filter(|(_, (of, until))| *of == generation && now < *until);
        current.map(|(partition, _)| *partition).collect()
    }
}
