//! The requests and responses of `/locks`.

use super::batch::{TimeToLive, not_null};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request for a lock.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AcquireLock {
    /// The strong key of the lock, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// A random text of 1 to 128 bytes that no other client uses. It makes the request safe to repeat.
    pub holder: String,
    /// How long the lock lasts without a renewal. The default is 10 seconds.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub ttl: Option<TimeToLive>,
    /// How long to wait for the lock, up to 10 minutes. By default, the request does not wait.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub wait: Option<TimeToLive>,
    /// Whether the holder keeps its place in the queue if the wait ends. It must then repeat the request or release the
    /// lock at once.
    #[serde(default)]
    pub keep_place: bool,
}

/// A request to extend a lock.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RenewLock {
    /// The key of the lock, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The text with which the lock was acquired.
    pub holder: String,
    /// How long the lock lasts from now on. It has no default, which could shorten the lock.
    pub ttl: TimeToLive,
}

/// A request to end a lock, or the wait for it.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseLock {
    /// The key of the lock, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The text with which the lock was requested.
    pub holder: String,
}

/// A held lock. Its lease starts no earlier than `waited_ms` after the request was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LockLease {
    /// The fencing token. It is higher than that of every earlier holder, and renewals do not change it.
    pub revision: u64,
    /// The time between the arrival of the request and the start of the lease.
    pub waited_ms: u64,
    /// The length of the lease. A short `ttl` is extended, so that the lock outlasts the failure of a node.
    pub ttl_ms: u64,
    /// How long after the start of the lease the holder should renew it.
    pub renew_after_ms: u64,
}

/// The outcome of a release.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct LockReleased {
    /// Whether the holder had the lock until this request.
    pub released: bool,
}
