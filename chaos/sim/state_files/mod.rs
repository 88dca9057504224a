//! Crash and corruption testing of every file in [`dunlin_host::data_dir::state_files::table`].

mod damage;
mod power;
mod sample;

pub use damage::damage;
pub use power::interrupt;
