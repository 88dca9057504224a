//! The requests and responses of `/txn` and `/transactions`.

use super::batch::{BatchOperation, BatchResult, TimeToLive, bounded_operations};
use super::timestamp::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Comparisons, and the operations to execute atomically with them. Operations cannot have a context or a condition.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Txn {
    #[serde(default, rename = "if")]
    pub(crate) comparisons: Vec<TxnComparison>,
    /// Executed in order if all comparisons are true.
    #[serde(default, deserialize_with = "bounded_operations")]
    pub(crate) then: Vec<BatchOperation>,
    /// Executed in order if any comparison is false.
    #[serde(default, rename = "else", deserialize_with = "bounded_operations")]
    pub(crate) otherwise: Vec<BatchOperation>,
}

/// A key, and exactly one of `value`, `value_b64`, `revision` and `exists`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TxnComparison {
    pub(crate) key: Option<String>,
    pub(crate) key_b64: Option<String>,
    pub(crate) value: Option<String>,
    pub(crate) value_b64: Option<String>,
    /// A key without a value has revision 0.
    pub(crate) revision: Option<u64>,
    pub(crate) exists: Option<bool>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TxnResults {
    /// Whether all comparisons were true.
    pub(crate) succeeded: bool,
    /// One result per operation of the executed branch.
    pub(crate) results: Vec<BatchResult>,
}

/// The settings of an interactive transaction.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BeginRequest {
    pub(crate) ttl: Option<TimeToLive>,
    /// A key prefix that is read-only for all other clients until the transaction ends.
    pub(crate) exclusive: Option<String>,
    pub(crate) exclusive_b64: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Begun {
    /// Send it in the `Dunlin-Transaction` header, to any node.
    pub(crate) id: String,
    pub(crate) depth: usize,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Depth {
    /// Number of open levels. At 0 the transaction has ended.
    pub(crate) depth: usize,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct OpenTransactions {
    pub(crate) transactions: Vec<TransactionInfo>,
}

/// An open interactive transaction.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TransactionInfo {
    pub(crate) id: String,
    /// The user or token that began it.
    pub(crate) user: String,
    /// Name of the node that holds it in memory.
    pub(crate) node: String,
    pub(crate) depth: usize,
    /// Number of keys read or written.
    pub(crate) keys: usize,
    /// Size of the uncommitted values.
    pub(crate) bytes: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) exclusive: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) exclusive_b64: Option<String>,
    /// When it is aborted unless it is used again.
    pub(crate) expires_at: Timestamp,
}
