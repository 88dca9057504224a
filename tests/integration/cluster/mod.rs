//! Tests that start real node processes.

mod backup;
mod bench;
mod certificates;
mod client;
mod join;
mod layout_change;
mod limits;
mod listing;
mod moving;
mod rolling_restart;
mod sealing;
mod shards;
mod startup;
