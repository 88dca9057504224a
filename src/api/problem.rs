//! The body of an error response: RFC 9457 problem details with a stable error code.

use super::value::Sibling;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::borrow::Cow;
use utoipa::ToSchema;

/// A stable, machine-readable error code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    /// Key is empty.
    KeyEmpty,
    /// Key is too long.
    KeyTooLong,
    /// Invalid percent-encoding.
    KeyEncoding,
    /// Unknown parameter.
    ParameterUnknown,
    /// Invalid parameter.
    ParameterInvalid,
    /// Invalid context token.
    TokenInvalid,
    /// Malformed request body.
    RequestMalformed,
    /// Body does not match its digest.
    DigestMismatch,
    /// Content coding is not supported.
    EncodingUnsupported,
    /// Media type is not that of a patch.
    MediaTypeUnsupported,
    /// Expectation is not supported.
    ExpectationFailed,
    /// Request body timed out.
    RequestTimeout,
    /// Value is too large.
    ValueTooLarge,
    /// Content length required.
    LengthRequired,
    /// Precondition failed.
    PreconditionFailed,
    /// Context or condition required.
    PreconditionRequired,
    /// Key has concurrent values.
    Siblings,
    /// Not found.
    NotFound,
    /// Content type not acceptable.
    NotAcceptable,
    /// Method not allowed.
    MethodNotAllowed,
    /// Request is for another cluster.
    WrongCluster,
    /// Authentication required.
    Unauthenticated,
    /// Permission denied.
    Forbidden,
    /// Too many requests.
    TooManyRequests,
    /// Too few replicas are reachable.
    TooFewReplicas,
    /// Node is overloaded.
    Overloaded,
    /// Node is not ready.
    NotReady,
    /// Timed out waiting for a quorum.
    OutcomeUnknown,
    /// Disk is full.
    DiskFull,
    /// Namespace quota is exceeded.
    QuotaExceeded,
    /// Too many users, tokens, namespaces, certificates or tickets.
    LimitExceeded,
    /// Key is not in a strong namespace.
    NotStrong,
    /// Key is not in a namespace with a history.
    NoHistory,
    /// History no longer has the changes.
    HistoryGone,
    /// Namespace has keys.
    NamespaceNotEmpty,
    /// Change needs a confirmation.
    ConfirmationRequired,
    /// Key is locked by an exclusive transaction.
    Locked,
    /// Lock has another holder.
    LockHeld,
    /// Lock is lost.
    LockLost,
    /// Transaction conflict.
    TransactionConflict,
    /// Operation does not apply to the type of the key.
    WrongType,
    /// Value cannot be incremented.
    NotIncrementable,
    /// Idempotency key was used for another request.
    IdempotencyKeyReused,
    /// Patch does not apply to the value.
    PatchFailed,
    /// Test of a patch has failed.
    TestFailed,
    /// Transaction not found.
    TransactionNotFound,
    /// Transaction is too large.
    TransactionTooLarge,
    /// Upload lacks a part.
    PartMissing,
    /// Range is outside the value.
    RangeNotSatisfiable,
    /// Value lacks a chunk.
    ValueIncomplete,
    /// Query cannot examine some values.
    ValuesSkipped,
    /// Key is a held lock.
    KeyIsLock,
    /// Internal error.
    InternalError,
}

/// An error (RFC 9457). The optional fields depend on `code`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = Problem)]
pub struct ProblemDetails {
    /// `urn:dunlin:problem:<code>`
    #[serde(rename = "type", default)]
    #[schema(required)]
    pub type_uri: String,
    /// Summary of the error code.
    #[serde(default)]
    #[schema(required)]
    pub title: Cow<'static, str>,
    /// HTTP status code.
    #[serde(default)]
    #[schema(required)]
    pub status: u16,
    /// Explanation of this occurrence. The wording may change between releases.
    #[serde(default)]
    #[schema(required)]
    pub detail: String,
    /// The name of the error code. A newer server may send one that is not listed.
    #[serde(default)]
    #[schema(required, value_type = Code)]
    pub code: Cow<'static, str>,
    /// Whether the write may have been applied despite the error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_doubt: Option<bool>,
    /// Whether the same request can safely be sent again, to any node, and may then succeed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retryable: Option<bool>,
    /// Size of the required quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub required: Option<usize>,
    /// Number of replicas that responded before the timeout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acks: Option<usize>,
    /// A new bearer token that is in force, but not durable yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// Number of reachable replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reachable: Option<usize>,
    /// Name of the node that the write was forwarded to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coordinator: Option<String>,
    /// The role that the request requires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<Cow<'static, str>>,
    /// The rejected parameter, header or field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parameter: Option<String>,
    /// The limit that the request exceeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<Limit>,
    /// The values or formats that are accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allowed: Option<Value>,
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// Context token that covers the included siblings. Send it with the write that resolves the conflict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    /// The concurrent values, newest first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub siblings: Option<Vec<Sibling>>,
    /// True if the value of any sibling is omitted because of the response size limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub truncated: Option<bool>,
}

/// The limit that a request exceeded: a count, a size in bytes, or a duration such as `60000ms`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum Limit {
    /// A count, or a size in bytes.
    #[schema(value_type = u64)]
    Number(usize),
    /// A duration with a unit.
    Duration(String),
}

impl Code {
    /// Returns the name, HTTP status and title of the code.
    pub fn describe(self) -> (&'static str, StatusCode, &'static str) {
        use StatusCode as Status;
        match self {
            Code::KeyEmpty => ("key_empty", Status::BAD_REQUEST, "Key is empty"),
            Code::KeyTooLong => ("key_too_long", Status::URI_TOO_LONG, "Key is too long"),
            Code::KeyEncoding => ("key_encoding", Status::BAD_REQUEST, "Invalid percent-encoding"),
            Code::ParameterUnknown => ("parameter_unknown", Status::BAD_REQUEST, "Unknown parameter"),
            Code::ParameterInvalid => ("parameter_invalid", Status::BAD_REQUEST, "Invalid parameter"),
            Code::TokenInvalid => ("token_invalid", Status::BAD_REQUEST, "Invalid context token"),
            Code::RequestMalformed => ("request_malformed", Status::BAD_REQUEST, "Malformed request body"),
            Code::DigestMismatch => ("digest_mismatch", Status::BAD_REQUEST, "Body does not match its digest"),
            Code::MediaTypeUnsupported => ("media_type_unsupported", Status::UNSUPPORTED_MEDIA_TYPE, "Not a patch"),
            Code::EncodingUnsupported => {
                ("encoding_unsupported", Status::UNSUPPORTED_MEDIA_TYPE, "Content coding is not supported")
            }
            Code::ExpectationFailed => {
                ("expectation_failed", Status::EXPECTATION_FAILED, "Expectation is not supported")
            }
            Code::RequestTimeout => ("request_timeout", Status::REQUEST_TIMEOUT, "Request body timed out"),
            Code::ValueTooLarge => ("value_too_large", Status::PAYLOAD_TOO_LARGE, "Value is too large"),
            Code::LengthRequired => ("length_required", Status::LENGTH_REQUIRED, "Content length required"),
            Code::PreconditionFailed => ("precondition_failed", Status::PRECONDITION_FAILED, "Precondition failed"),
            Code::PreconditionRequired => {
                ("precondition_required", Status::PRECONDITION_REQUIRED, "Context or condition required")
            }
            Code::Siblings => ("siblings", Status::CONFLICT, "Key has concurrent values"),
            Code::NotFound => ("not_found", Status::NOT_FOUND, "Not found"),
            Code::NotAcceptable => ("not_acceptable", Status::NOT_ACCEPTABLE, "Content type not acceptable"),
            Code::MethodNotAllowed => ("method_not_allowed", Status::METHOD_NOT_ALLOWED, "Method not allowed"),
            Code::WrongCluster => ("wrong_cluster", Status::MISDIRECTED_REQUEST, "Request is for another cluster"),
            Code::Unauthenticated => ("unauthenticated", Status::UNAUTHORIZED, "Authentication required"),
            Code::Forbidden => ("forbidden", Status::FORBIDDEN, "Permission denied"),
            Code::TooManyRequests => ("too_many_requests", Status::TOO_MANY_REQUESTS, "Too many requests"),
            Code::TooFewReplicas => ("too_few_replicas", Status::SERVICE_UNAVAILABLE, "Too few replicas are reachable"),
            Code::Overloaded => ("overloaded", Status::SERVICE_UNAVAILABLE, "Node is overloaded"),
            Code::NotReady => ("not_ready", Status::SERVICE_UNAVAILABLE, "Node is not ready"),
            Code::OutcomeUnknown => ("outcome_unknown", Status::GATEWAY_TIMEOUT, "Timed out waiting for a quorum"),
            Code::DiskFull => ("disk_full", Status::INSUFFICIENT_STORAGE, "Disk is full"),
            Code::QuotaExceeded => ("quota_exceeded", Status::INSUFFICIENT_STORAGE, "Namespace quota is exceeded"),
            Code::LimitExceeded => ("limit_exceeded", Status::CONFLICT, "Cluster limit is exceeded"),
            Code::PartMissing => ("part_missing", Status::BAD_REQUEST, "Upload lacks a part"),
            Code::RangeNotSatisfiable => {
                ("range_not_satisfiable", Status::RANGE_NOT_SATISFIABLE, "Range is outside the value")
            }
            Code::ValueIncomplete => ("value_incomplete", Status::INTERNAL_SERVER_ERROR, "Value lacks a chunk"),
            Code::InternalError => ("internal_error", Status::INTERNAL_SERVER_ERROR, "Internal error"),
            // Clients take a 409 in response to a read for siblings.
            Code::KeyIsLock => ("key_is_lock", Status::UNPROCESSABLE_ENTITY, "Key is a held lock"),
            Code::ValuesSkipped => ("values_skipped", Status::UNPROCESSABLE_ENTITY, "Query cannot examine some values"),
            Code::NotStrong => ("not_strong", Status::BAD_REQUEST, "Key is not in a strong namespace"),
            Code::NoHistory => ("no_history", Status::BAD_REQUEST, "Key is not in a namespace with a history"),
            Code::HistoryGone => ("history_gone", Status::GONE, "History no longer has the changes"),
            Code::NamespaceNotEmpty => ("namespace_not_empty", Status::CONFLICT, "Namespace has keys"),
            Code::ConfirmationRequired => ("confirmation_required", Status::CONFLICT, "Change needs a confirmation"),
            Code::Locked => ("locked", Status::LOCKED, "Key is locked by an exclusive transaction"),
            Code::LockHeld => ("lock_held", Status::CONFLICT, "Lock has another holder"),
            Code::LockLost => ("lock_lost", Status::CONFLICT, "Lock is lost"),
            Code::WrongType => ("wrong_type", Status::CONFLICT, "Operation does not apply to the type of the key"),
            Code::NotIncrementable => ("not_incrementable", Status::CONFLICT, "Value cannot be incremented"),
            Code::IdempotencyKeyReused => {
                ("idempotency_key_reused", Status::UNPROCESSABLE_ENTITY, "Idempotency key is reused")
            }
            Code::TransactionConflict => ("transaction_conflict", Status::CONFLICT, "Transaction conflict"),
            Code::PatchFailed => ("patch_failed", Status::CONFLICT, "Patch does not apply to the value"),
            Code::TestFailed => ("test_failed", Status::CONFLICT, "Test of a patch has failed"),
            Code::TransactionNotFound => ("transaction_not_found", Status::NOT_FOUND, "Transaction not found"),
            Code::TransactionTooLarge => {
                ("transaction_too_large", Status::PAYLOAD_TOO_LARGE, "Transaction is too large")
            }
        }
    }
}

impl ProblemDetails {
    /// Returns a problem whose only optional field is `retryable`.
    pub fn new(code: Code, detail: String) -> ProblemDetails {
        let (name, status, title) = code.describe();
        ProblemDetails {
            // A request with one of these statuses has had no effect.
            retryable: Some(matches!(status.as_u16(), 408 | 423 | 429 | 503)),
            type_uri: format!("urn:dunlin:problem:{name}"),
            title: title.into(),
            status: status.as_u16(),
            detail,
            code: name.into(),
            ..ProblemDetails::default()
        }
    }
}
