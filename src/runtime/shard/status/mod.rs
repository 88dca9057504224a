//! Builds the status of a node from the reports of its shards.

mod aggregator;
mod builder;
mod vote_readiness;

pub(super) use aggregator::StatusAggregator;
pub(super) use builder::{StatusBuilder, partition_status};
