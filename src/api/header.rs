//! The names of Dunlin's HTTP headers.

use http::HeaderName;
use http::header::{CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE};

/// The number of replicas that responded, as `count/N`.
pub const ACKS: HeaderName = HeaderName::from_static("dunlin-acks");
/// The id of the responding node's cluster. In a request, the id of the only cluster that may handle it.
pub const CLUSTER: HeaderName = HeaderName::from_static("dunlin-cluster");
/// How the condition of a write was checked.
pub const CONDITION: HeaderName = HeaderName::from_static("dunlin-condition");
/// `strong` if the key is in a strong namespace.
pub const CONSISTENCY: HeaderName = HeaderName::from_static("dunlin-consistency");
/// The context token of a read or write.
pub const CONTEXT: HeaderName = HeaderName::from_static("dunlin-context");
/// The expiry time of the value.
pub const EXPIRES_AT: HeaderName = HeaderName::from_static("dunlin-expires-at");
/// The calls to replicas, as an [`ExplainHeader`](super::ExplainHeader).
pub const EXPLAIN: HeaderName = HeaderName::from_static("dunlin-explain");
/// Metadata from an export or backup, as a JSON object. Unlike other metadata, it may have any number of fields.
pub const EXPORTED_METADATA: HeaderName = HeaderName::from_static("dunlin-exported-metadata");
/// The number of fallback nodes that responded.
pub const HINTED: HeaderName = HeaderName::from_static("dunlin-hinted");
/// Identifies a write, so that a repeat applies nothing and returns the first outcome.
pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// The start of an [`IDEMPOTENCY_KEY`] that a client library has generated for one request. It needs no check for reuse.
pub const AUTOMATIC_KEY_PREFIX: &str = "auto:";
/// The cursor for the next page of an NDJSON listing.
pub const NEXT: HeaderName = HeaderName::from_static("dunlin-next");
/// The name of the node that sent the response.
pub const NODE: HeaderName = HeaderName::from_static("dunlin-node");
/// Preferences of the client (RFC 7240), of which nodes know [`READ_RESTORES`] and [`RESTORE`].
pub const PREFER: HeaderName = HeaderName::from_static("prefer");
/// The revision of a strong key.
pub const REVISION: HeaderName = HeaderName::from_static("dunlin-revision");
/// The number of concurrent values, if the newest was chosen.
pub const SIBLINGS: HeaderName = HeaderName::from_static("dunlin-siblings");
/// The id of the transaction that the request is part of.
pub const TRANSACTION: HeaderName = HeaderName::from_static("dunlin-transaction");
/// The time to live of the written value.
pub const TTL: HeaderName = HeaderName::from_static("dunlin-ttl");
/// `counter` if the key that was read is in a counter namespace.
pub const TYPE: HeaderName = HeaderName::from_static("dunlin-type");

/// The value of [`PREFER`] with which an admin can read the keys of an unfinished restore.
pub const READ_RESTORES: &str = "dunlin-read-restores";

/// The value of [`PREFER`] with which an admin's writes are exempt from quotas, like those of a restore.
pub const RESTORE: &str = "dunlin-restore";

/// The prefix of the headers that carry user metadata.
pub const META_PREFIX: &str = "dunlin-meta-";

/// The standard headers of a write that are stored and returned with the value, besides `Content-Type`.
pub const STORED: [HeaderName; 4] = [CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE];

/// The `Cache-Control` directives that only forbid caching. Browsers and HTTP libraries add them to any request.
pub const NO_CACHING: &[&str] = &["no-cache", "no-store", "no-transform", "max-age=0", "must-revalidate"];
