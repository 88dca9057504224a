//! The checks of the simulator, one file per property.
//!
//! A checker is a pure function from observations to [`Violation`]s. Each one has unit tests with bad histories that it
//! must report.

mod availability;
mod cluster;
mod history;
mod idempotency;
mod locks;
mod quorum;
mod responses;
mod serializability;
mod sorted_map;
mod violation;

pub use availability::check_available;
pub use cluster::{
    KnownLayouts, Member, NodePolicies, Removal, ReplicaState, ResidualContexts, check_actor_gc,
    check_changes_finished, check_converged, check_policies, check_views,
};
pub use history::{
    Lineage, ObservedPage, ObservedRead, Superseded, check_accurate_errors, check_dots, check_integrity, check_listing,
    check_lost, check_one_winner, check_plain_contexts, check_resurrected, check_resurrected_at_end, check_siblings,
    check_stale, covers, is_in_range,
};
pub(crate) use idempotency::{Attempt, Response, check_effects, check_repeats};
pub(crate) use locks::{Holder, Lease, check_locks};
pub use quorum::{QuorumChecker, check_durable};
pub use responses::{InFlightRequests, RequestStatus};
pub use serializability::{
    MajorityLoss, ObservedTransaction, StrongHistory, ValueId, check_serializable, check_serializable_around,
};
pub(crate) use sorted_map::{Document, Field, Position, PossibleStates, RangeQuery, Row, SortedMap};
pub use violation::{Property, Violation};
