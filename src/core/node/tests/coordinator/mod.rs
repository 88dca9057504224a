//! Tests for client reads, writes and listings.

mod chunks;
mod conditions;
mod confirmation;
mod costs;
mod counters;
mod explain;
mod failed_peers;
mod forwards;
mod listings;
mod partition_pages;
mod quorum_sizes;
mod races;
mod reads;
mod strict_quorums;
mod updates;
mod writes;
mod zones;
