//! In-memory mode.

mod fixture;
mod guide;
mod limit;
mod restarts;
