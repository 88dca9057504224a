//! The system under test: the interface that the simulator drives, and its implementation by the core and the store.

mod compaction;
mod dunlin;
mod quotas;
mod scrubber;
mod stored_states;
mod traits;

pub(crate) use compaction::{JOB_COMMITTED, JOB_DONE};
pub use dunlin::DunlinMachine;
pub use stored_states::StoredState;
pub use traits::{
    AppendResult, Arming, BootOptions, Build, DiskFaults, EmptyDisk, JobStep, Machine, Process, RotationResult,
};
