//! The writes of one eventual key that the register of its partition decides.

use super::command::Condition;
use super::options::Options;
use super::transaction::{Idempotency, KeyOperation};
use dunlin_model::base::Key;
use dunlin_model::causal::DotSet;
use dunlin_model::policy::Quorum;
use serde::{Deserialize, Serialize};

/// A write that depends on the current state of one key. It sees every write that was acknowledged before it started, and
/// all earlier updates (update rule).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUpdate {
    /// The key.
    pub key: Key,
    /// The write. A delete also applies to a counter.
    pub operation: KeyOperation,
    /// The precondition.
    pub condition: Condition,
    /// The client's context, which selects the versions to supersede. With `None`, all are superseded.
    pub seen: Option<DotSet>,
    /// Makes the update safe to repeat.
    pub idempotency: Option<Box<Idempotency>>,
    /// The replicas to read, if they are more than a majority.
    pub r: Quorum,
    /// The copies to wait for, in addition to a majority.
    pub w: Quorum,
    /// The zone of the node that has received the request, if `w` is a local quorum.
    pub zone: String,
    /// Whether `operation` increments a counter, or resets it to the decimal value of a put. Requires cluster version 6.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_counted: bool,
}

impl KeyUpdate {
    /// Returns an update without a context, which has the quorums of `options`.
    pub fn new(key: Key, operation: KeyOperation, condition: Condition, options: &Options) -> KeyUpdate {
        let Options { r, w, .. } = *options;
        KeyUpdate {
            key,
            operation,
            condition,
            seen: None,
            idempotency: None,
            r,
            w,
            zone: String::new(),
            is_counted: false,
        }
    }

    /// Returns an upper bound in bytes on the new data, or `None` if the update stores no value. The value that a patch or a touch
    /// stores again is unknown, and not included.
    pub fn new_bytes(&self) -> Option<usize> {
        Some(self.key.as_bytes().len() + self.operation.new_bytes()?)
    }
}
