//! The configuration of the key-value service.

use crate::auth::{Authenticator, TokenSecrets};
use dunlin_core::replication::Options;
use dunlin_runtime::cluster::clock::ClusterClock;
use dunlin_runtime::handle::CoreHandle;
use dunlin_runtime::telemetry::metrics::Metrics;
use dunlin_runtime::usage::UsageExchange;
use std::sync::Arc;

/// The dependencies and limits of a [`KeyValueService`](super::KeyValueService).
#[derive(Debug)]
pub struct ServiceConfig {
    /// Submits commands to the shards.
    pub core: CoreHandle,
    /// Measures the namespaces. Without it, quotas are not enforced.
    pub usage: Option<Arc<UsageExchange>>,
    /// Signs and verifies context tokens.
    pub secrets: TokenSecrets,
    /// Provides the current users, tokens and namespaces.
    pub authenticator: Arc<Authenticator>,
    /// The options that apply unless the request or its namespace overrides them.
    pub defaults: Options,
    /// Counts quorum outcomes.
    pub metrics: Arc<Metrics>,
    /// Determines which versions have expired.
    pub clock: ClusterClock,
    /// Maximum size of a value in bytes.
    pub max_value_bytes: usize,
    /// Maximum number of listing pages that are built concurrently.
    pub max_listings: usize,
}
