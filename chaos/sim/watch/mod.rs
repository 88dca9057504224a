//! Simulated watchers. Each applies the events of a watch to a map, and resumes at another node after a failure.

mod io;
mod map;
mod watchers;

pub(crate) use watchers::Watchers;
