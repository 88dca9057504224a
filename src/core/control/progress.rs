//! Combines the progress reports of a node's shards into inputs for the layout replicator.

use super::layouts::LayoutInput;

/// The progress of all shards through a layout change.
#[derive(Debug)]
pub(super) struct NodeProgress {
    shards: Vec<ShardProgress>,
    /// The newest revision that all shards have drained, until it is taken.
    drained: Option<u64>,
}

/// One shard's progress through a layout change.
#[derive(Debug, Clone, Copy, Default)]
struct ShardProgress {
    /// The last revision reported as drained.
    drained: u64,
    /// The last version reported as bootstrapped.
    bootstrapped: u64,
    /// The last version reported as closed.
    closed: u64,
}

impl NodeProgress {
    pub(super) fn new(shards: usize) -> Self {
        Self { shards: vec![ShardProgress::default(); shards.max(1)], drained: None }
    }

    pub(super) fn on_drained(&mut self, shard: usize, revision: u64) {
        if let Some(progress) = self.shards.get_mut(shard) {
            progress.drained = progress.drained.max(revision);
        }
        self.drained = self.shards.iter().map(|progress| progress.drained).min().filter(|revision| *revision > 0);
    }

    /// Returns `Drained` with the newest revision that all shards have drained, once after each report.
    pub(super) fn take_drained(&mut self) -> Option<LayoutInput> {
        self.drained.take().map(|revision| LayoutInput::Drained { revision })
    }

    /// Returns `Complete` once the last shard has bootstrapped the version.
    pub(super) fn bootstrapped(&mut self, shard: usize, revision: u64, version: u64) -> LayoutInput {
        if let Some(progress) = self.shards.get_mut(shard) {
            progress.bootstrapped = version;
        }
        if self.shards.iter().all(|progress| progress.bootstrapped == version) {
            return LayoutInput::Complete { revision, version };
        }
        LayoutInput::Tick
    }

    /// Returns `Closed` once the last shard has closed the version.
    pub(super) fn closed(&mut self, shard: usize, version: u64) -> LayoutInput {
        if let Some(progress) = self.shards.get_mut(shard) {
            progress.closed = version;
        }
        let all = self.shards.iter().all(|progress| progress.closed == version);
        if all { LayoutInput::Closed { version } } else { LayoutInput::Tick }
    }
}
