//! Crash and corruption tests of the store on the simulated disk.

use dunlin_sim::crash::model;

mod backup;
mod compaction;
mod corruption;
mod flips;
mod power;
mod restarts;
mod state_files;
mod states;
