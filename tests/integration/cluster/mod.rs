//! Tests that start real node processes.

mod actor_gc;
mod backup;
mod client;
mod client_queue;
mod conditions;
mod conversion;
mod growth;
mod layout_change;
mod limits;
mod rollback;
mod rolling_restart;
mod shards;
mod startup;
mod strict_quorums;
