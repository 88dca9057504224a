//! Tests that start real node processes.

mod actor_gc;
mod backup;
mod bench;
mod certificates;
mod client;
mod growth;
mod join;
mod layout_change;
mod limits;
mod listing;
mod rollback;
mod rolling_restart;
mod shards;
mod startup;
