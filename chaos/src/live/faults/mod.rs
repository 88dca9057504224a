//! The faults and admin operations that scenarios apply to a running cluster. Each one is logged in the report.

pub(crate) mod admin;
pub(crate) mod combined;
pub(crate) mod corruption;
pub(crate) mod disk;
pub(crate) mod hints;
pub(crate) mod network;
pub(crate) mod process;
pub(crate) mod slowness;
pub(crate) mod sync_injector;
pub(crate) mod throttle;
