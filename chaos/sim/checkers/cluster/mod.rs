//! Checks of the state of all nodes after faults have ended.

mod actor_gc;
mod convergence;
mod membership;
mod policies;
mod views;

pub use actor_gc::check_actor_gc;
pub use convergence::{ReplicaState, ResidualContexts, check_converged};
pub use membership::{KnownLayouts, Member, Removal, check_changes_finished};
pub use policies::{NodePolicies, check_policies};
pub use views::check_views;
