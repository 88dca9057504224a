//! Why a change of a schema, or a forced recovery, has failed.

use crate::control::ApplyError;
use crate::listing::ListingError;
use dunlin_model::base::KeyPrefix;
use dunlin_model::policy::PolicyError;
use dunlin_model::ring::LayoutError;

/// The failure of a request. Nothing was changed, unless the variant says otherwise. Nodes are given by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SchemaError<E> {
    /// The prefix has this key.
    NotEmpty(KeyPrefix),
    /// This longer prefix would lose the consistency or type that was requested for it.
    RequestedInside(KeyPrefix),
    /// The other settings of the request exceed a limit.
    Policy(PolicyError),
    /// The schema conflicts with another prefix, or exceeds a limit.
    Invalid(LayoutError),
    /// These nodes are unreachable.
    NodesDown(Vec<String>),
    /// This node could not confirm in time that it has the current layouts.
    OutdatedLayouts,
    /// Another layout change did not finish in time.
    ChangeInProgress,
    /// Another change waits for these nodes.
    Blocked(Vec<String>),
    /// The change has begun, and waits for these nodes.
    Unfinished(Vec<String>),
    /// The change has begun, but did not complete in time.
    Incomplete,
    /// A layout was not committed, or may not have been.
    Apply(ApplyError),
    /// The keys of the prefix could not be listed.
    Listing(ListingError),
    /// An error of the [`ControlClient`](crate::client::ControlClient).
    Control(E),
}

impl<E> SchemaError<E> {
    /// Returns whether a concurrent layout change or a short outage can explain the error.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            // A retry after an unknown outcome could fail with an error that says that nothing has changed.
            Self::Apply(error) => !matches!(error, ApplyError::OutcomeUnknown { .. } | ApplyError::Invalid(_)),
            Self::ChangeInProgress | Self::Listing(_) => true,
            _ => false,
        }
    }
}

impl<E> From<LayoutError> for SchemaError<E> {
    fn from(error: LayoutError) -> Self {
        Self::Invalid(error)
    }
}
