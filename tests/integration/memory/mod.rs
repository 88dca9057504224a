//! In-memory mode.

mod fixture;
mod limit;
mod restarts;
