//! The configuration of a run: the cluster, the workload and the faults that a seed selects.

mod fault;
mod layout;
mod reduction;
mod run_config;

pub use fault::Fault;
pub use layout::identity_of;
pub(crate) use layout::{first_layout, full_layout, replica_groups, view_of};
pub use reduction::{Part, Reduction};
pub use run_config::RunConfig;
pub(crate) use run_config::{
    ChunkedWorkload, Detection, Encoding, MAX_DELAY, NetworkFaults, StrongWorkload, Survivors, pick,
};

/// The prefix of all strong keys.
pub(crate) const STRONG_PREFIX: &str = "strong/";
