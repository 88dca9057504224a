//! The configuration of a run: the cluster, the workload and the faults that a seed selects.

mod fault;
mod keys;
mod layout;
mod network;
mod reduction;
mod run_config;

pub use fault::Fault;
pub(crate) use keys::{EVENTUAL_GROUP, STRONG_GROUP, STRONG_PREFIX, eventual_key, placed_key, strong_key};
pub use layout::identity_of;
pub(crate) use layout::{first_layout, full_layout, replica_groups, view_of};
pub(crate) use network::{MAX_DELAY, NetworkFaults};
pub use reduction::{Part, Reduction};
pub use run_config::RunConfig;
pub(crate) use run_config::{ChunkedWorkload, Detection, Encoding, StrongWorkload, Survivors, pick};
