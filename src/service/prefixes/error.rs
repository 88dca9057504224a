//! Errors of the administration of strong keys, counters and partition keys.

use crate::kv::{KeyValueService, ServiceError, listing_error};
use crate::layouts::error::LayoutServiceError;
use dunlin_api::Blocked;
use dunlin_core::schema::SchemaError;
use dunlin_model::base::{KeyPrefix, shortened_key};
use dunlin_model::policy::PolicyError;
use dunlin_model::ring::{CounterKeysError, LayoutError, PartitionRuleError};

/// The reason that the schema of a prefix was not changed, or that a recovery failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PrefixAdminError {
    /// The prefix has this key. Nothing was changed.
    #[error(
        "this change needs a prefix without keys, but the key \"{}\" exists; choose another prefix, or export and delete its keys first. Only `--consistency strong` on its own keeps existing keys",
        shortened_key(.0.as_bytes())
    )]
    NotEmpty(KeyPrefix),
    /// The nodes would make all keys strong again. Nothing was changed.
    #[error("all keys are strong because of the setting cluster.consistency; first restart the nodes without it")]
    ConfiguredStrong,
    /// This longer prefix would lose the consistency or type that was requested for it. Nothing was changed.
    #[error("the namespace {0:?} would lose the consistency or type that was set for it; remove that namespace first")]
    RequestedInside(KeyPrefix),
    /// The other settings of the request exceed a limit. Nothing was changed.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// A vote that a power failure can undo would break linearizability.
    #[error("strong keys require storage.durability = fsync or memory on all nodes")]
    NotDurable,
    /// Like `NotDurable`, for this peer. Nothing was changed.
    #[error(
        "strong keys require storage.durability = fsync or memory on all nodes, but {0} uses os; restart it with fsync"
    )]
    PeerNotDurable(String),
    /// Some nodes are unreachable. Nothing was changed.
    #[error("all nodes must be up, so nothing was changed. The request is {0}. Then repeat the request")]
    NodesDown(Blocked),
    /// This node may have forgotten a change. Nothing was changed.
    #[error(
        "this node has not yet confirmed with its peers that it has the current layout; nothing was changed, so repeat the request, or send it to another node"
    )]
    OutdatedLayouts,
    /// Another layout change did not finish in time. Nothing was changed.
    #[error(
        "a layout change is in progress; nothing was changed, so repeat the request when `dunlin cluster layout` shows one live version"
    )]
    ChangeInProgress,
    /// The change has begun, but did not complete in time.
    #[error(
        "the change has begun but is not complete yet; it continues once all nodes are up. Strong keys also need storage.durability = fsync or memory. `dunlin cluster status` shows the missing votes. A namespace gets all of its new settings or none, so repeat the request to learn the outcome"
    )]
    Incomplete,
    /// A recovery was requested in a cluster without strong keys.
    #[error("the cluster has no strong namespace, so there is nothing to recover")]
    NothingToRecover,
    /// The prefix cannot have these partition keys. Nothing was changed.
    #[error(transparent)]
    PartitionRule(PartitionRuleError),
    /// The prefixes of counters would be invalid. Nothing was changed.
    #[error(transparent)]
    Counters(CounterKeysError),
    /// The layout could not be committed.
    #[error(transparent)]
    Layout(#[from] LayoutServiceError),
    /// The keys of the prefix could not be listed.
    #[error(transparent)]
    Listing(ServiceError),
}

impl PrefixAdminError {
    pub(super) fn of(error: SchemaError<Self>, service: &KeyValueService) -> Self {
        match error {
            SchemaError::NotEmpty(key) => Self::NotEmpty(key),
            SchemaError::RequestedInside(prefix) => Self::RequestedInside(prefix),
            SchemaError::Policy(error) => error.into(),
            SchemaError::Invalid(error) => error.into(),
            SchemaError::NodesDown(nodes) => Self::NodesDown(Blocked::new(&nodes)),
            SchemaError::OutdatedLayouts => Self::OutdatedLayouts,
            SchemaError::ChangeInProgress => Self::ChangeInProgress,
            SchemaError::Blocked(nodes) => LayoutServiceError::Blocked(Blocked::new(&nodes)).into(),
            SchemaError::Unfinished(nodes) => LayoutServiceError::Unfinished(Blocked::new(&nodes)).into(),
            SchemaError::Incomplete => Self::Incomplete,
            SchemaError::Apply(error) => LayoutServiceError::Apply(error).into(),
            SchemaError::Listing(error) => Self::Listing(listing_error(error, service.core())),
            SchemaError::Control(error) => error,
        }
    }
}

impl From<LayoutError> for PrefixAdminError {
    fn from(error: LayoutError) -> Self {
        match error {
            LayoutError::PartitionRule(error) => Self::PartitionRule(error),
            LayoutError::Counters(error) => Self::Counters(error),
            error => LayoutServiceError::Apply(error.into()).into(),
        }
    }
}
