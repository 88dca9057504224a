//! The configuration of a run: command-line flags and the catalog of scenarios.

pub(crate) mod options;
pub(crate) mod scenario;
