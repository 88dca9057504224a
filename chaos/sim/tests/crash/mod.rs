//! Crash tests of the store: every prefix of its disk calls, every un-synced change kept or lost,
//! every byte flipped.

use dunlin_sim::crash::model;

mod backup;
mod compaction;
mod damage;
mod flips;
mod lives;
#[cfg(feature = "mutants")]
mod mutants;
mod power;
mod states;
