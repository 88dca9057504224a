//! The requests and responses of `/txn` and `/transactions`.

use super::batch::{BatchOperation, BatchResult, TimeToLive, bounded_operations, not_null};
use super::query::QueryCondition;
use super::timestamp::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Comparisons, and the operations to execute atomically with them. Operations cannot have a context or a condition.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Txn {
    /// The comparisons that select the branch.
    #[serde(default, rename = "if")]
    pub comparisons: Vec<TxnComparison>,
    /// Executed in order if all comparisons are true.
    #[serde(default, deserialize_with = "bounded_operations")]
    pub then: Vec<BatchOperation>,
    /// Executed in order if any comparison is false.
    #[serde(default, rename = "else", deserialize_with = "bounded_operations")]
    pub otherwise: Vec<BatchOperation>,
}

/// A key, and exactly one of `value`, `value_b64`, `revision`, `exists` and `where`.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TxnComparison {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The value, if it is UTF-8. Other JSON than a string, of up to 4,096 bytes, is compared as JSON.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Value>)]
    pub value: Option<String>,
    /// Replaces `value` with base64, for bytes that are not UTF-8.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub value_b64: Option<String>,
    /// A key without a value has revision 0.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub revision: Option<u64>,
    /// Whether the key has a value.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub exists: Option<bool>,
    /// The conditions of a query, which must all hold for the value. False for an absent key. The list can also be given
    /// as a string with its JSON text.
    #[serde(rename = "where", default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<QueryCondition>>, nullable = false, max_items = 32)]
    pub conditions: Option<String>,
}

/// The outcome of a one-shot transaction.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TxnResults {
    /// Whether all comparisons were true.
    pub succeeded: bool,
    /// One result per operation of the executed branch.
    pub results: Vec<BatchResult>,
}

/// The settings of an interactive transaction.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BeginRequest {
    /// How long the transaction survives without a request.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub ttl: Option<TimeToLive>,
    /// A key prefix that is read-only for all other clients until the transaction ends.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub exclusive: Option<String>,
    /// Replaces `exclusive` with base64, for bytes that are not UTF-8.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub exclusive_b64: Option<String>,
    /// Makes other writers of the exclusive prefix wait instead of failing. One that has waited for half of its timeout
    /// aborts the transaction.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pause_writers: bool,
    /// Keys to read at one instant. A transaction that reads only these, and writes nothing, cannot conflict.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 128)]
    pub prefetch: Vec<PrefetchKey>,
}

/// A key that a transaction is going to read.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PrefetchKey {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replaces `key` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
}

/// A new interactive transaction.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Begun {
    /// Send it in the `Dunlin-Transaction` header, to any node.
    pub id: String,
    /// Number of open levels.
    pub depth: usize,
}

/// The nesting depth of a transaction.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Depth {
    /// Number of open levels. At 0 the transaction has ended.
    pub depth: usize,
}

/// The open interactive transactions.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct OpenTransactions {
    /// One entry per transaction.
    pub transactions: Vec<TransactionInfo>,
}

/// An open interactive transaction.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TransactionInfo {
    /// The id for later requests.
    pub id: String,
    /// The user or token that began it.
    pub user: String,
    /// Name of the node that holds it in memory.
    pub node: String,
    /// Number of open levels.
    pub depth: usize,
    /// Number of keys read or written.
    pub keys: usize,
    /// Size of the uncommitted values.
    pub bytes: usize,
    /// The key prefix that is read-only for all other clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exclusive: Option<String>,
    /// Replaces `exclusive` with base64, for bytes that are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exclusive_b64: Option<String>,
    /// When it is aborted unless it is used again.
    pub expires_at: Timestamp,
}
