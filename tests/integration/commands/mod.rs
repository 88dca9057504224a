//! The commands that read and write keys, against real nodes.

mod bench;
mod everyday;
mod failover;
mod history;
mod import;
mod listing;
mod origin;
mod overlap;
mod scripts;
