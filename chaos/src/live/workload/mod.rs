//! The clients that generate load, and the records of what they observed.

pub(crate) mod counters;
pub(crate) mod hint_monitor;
pub(crate) mod history;
pub(crate) mod idle;
pub(crate) mod load;
pub(crate) mod outcome;
pub(crate) mod records;
pub(crate) mod registers;
pub(crate) mod stats;
pub(crate) mod strong;
pub(crate) mod tally;
pub(crate) mod tracker;
pub(crate) mod watchers;
