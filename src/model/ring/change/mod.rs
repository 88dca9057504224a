//! Layout changes: staging them, and previewing their data movement and their effect on fault tolerance.

mod impact;
mod moves;
mod plan;
mod staged;

pub use impact::{ALL_COPIES, FailureImpact, Impact};
pub use moves::{Move, TransferMode, moves};
pub use plan::{BeforeAfter, ChangePlan, DataAtRisk, Estimates, NodePlan, Ownership, TransferLink, ZonePlan};
pub use staged::{Change, ChangeError, Departure, MAX_STAGED, StagedChanges};
