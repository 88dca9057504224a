//! Responses of the key-value service.

use super::error::ServiceError;
use super::preconditions::VerifiedPreconditions;
use super::request::Selection;
use crate::auth::TokenSecrets;
use dunlin_api::Consistency;
use dunlin_core::replication::{Explanation, KeyView, Sibling, WriteResult};
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use dunlin_model::base::{Key, WallTime};
use dunlin_model::causal::{Actor, Token, TokenSecret};
use std::fmt;

/// The resolution of an HTTP date.
const SECOND_MS: u64 = 1000;

/// The result of a request for one key, with diagnostics that accompany both success and failure.
#[derive(Debug)]
pub struct Reply<T> {
    /// The response or the error.
    pub result: Result<T, ServiceError>,
    /// The consistency with which the core executed the request. Eventual if the request did not reach the core.
    pub consistency: Consistency,
    /// The consistency with which the condition of a write was checked. `None` if there was no condition or the request
    /// did not reach the core.
    pub condition: Option<Consistency>,
    /// The calls to replicas, if the request set the `explain` option.
    pub explanation: Option<Explanation>,
}

/// The result of a successful operation.
#[derive(Debug)]
pub enum Response<'a> {
    /// The value that a get has found, or that a patch or an increment has stored. Also the result of touching an absent key.
    Read(ReadResponse<'a>),
    /// A put, a delete, a touch or a reset.
    Written(WriteResponse),
    /// The increment of a convergent counter.
    Incremented {
        /// The sum of the increments that the coordinator has seen, including this one.
        // The alignment of an inline `i128` would enlarge every reply.
        sum: Box<i128>,
        /// The write.
        written: WriteResponse,
    },
    /// A committed transaction.
    Executed {
        /// Whether all comparisons were true.
        succeeded: bool,
        /// One result for each operation of the executed branch.
        results: Vec<Result<Response<'a>, ServiceError>>,
    },
}

/// The number of nodes that took part in a request. Displayed as `count/replicas`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acks {
    /// Responses to a read, or durable copies of a write.
    pub count: usize,
    /// The replication factor N.
    pub replicas: usize,
    /// How many of `count` came from fallback nodes.
    pub hinted: usize,
}

/// A completed write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteResponse {
    /// Whether a put found the key without a value. Always false for a delete.
    pub created: bool,
    /// A token that covers the write and the versions that it superseded, but no concurrent sibling.
    pub context: String,
    /// The durable copies.
    pub acks: Acks,
    /// The time of the write.
    pub written_at: WallTime,
    /// The expiry time of the value.
    pub expires_at: Option<WallTime>,
    /// The revision of a committed write of a strong key.
    pub revision: Option<u64>,
}

/// A completed read.
#[derive(Debug)]
pub struct ReadResponse<'a> {
    /// The key that was read.
    pub key: Key,
    /// The result of the conditions.
    pub status: ReadStatus,
    /// The selection after applying the conflict policy of the namespace.
    pub selection: Selection,
    /// All unexpired siblings, regardless of the selection.
    pub view: KeyView,
    /// The replicas that responded.
    pub acks: Acks,
    /// Whether the response is to a get in a counter namespace.
    pub is_counter: bool,
    pub(super) consistency: Consistency,
    pub(super) secrets: &'a TokenSecrets,
}

/// The result of evaluating the conditions of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadStatus {
    /// The read has no conditions, or they are true. The values may be returned.
    Ok,
    /// `if_none_match` matches the current state, so the client's copy is up to date.
    NotModified {
        /// A token that covers only the siblings that the client's tags already cover.
        context: String,
    },
    /// `if_match` does not match the current state, or the key was modified since a date.
    PreconditionFailed {
        /// A token for the current state that covers no sibling.
        etag: String,
    },
}

impl<T> From<ServiceError> for Reply<T> {
    fn from(error: ServiceError) -> Reply<T> {
        Reply { result: Err(error), consistency: Consistency::Eventual, condition: None, explanation: None }
    }
}

impl<'a> Response<'a> {
    /// Returns the response to a get.
    #[inline]
    pub fn into_read(self) -> Result<ReadResponse<'a>, ServiceError> {
        match self {
            Response::Read(read) => Ok(read),
            _ => Err(ServiceError::UnexpectedOutcome { in_doubt: false }),
        }
    }

    /// Returns whether the comparisons of a transaction were true, and its results. A transaction that only updates an
    /// eventual key has the response of that update.
    pub fn into_executed(self) -> (bool, Vec<Result<Response<'a>, ServiceError>>) {
        match self {
            Response::Executed { succeeded, results } => (succeeded, results),
            update => (true, vec![Ok(update)]),
        }
    }
}

impl Acks {
    /// Returns `None` for an operation of a transaction, which has no quorum of its own.
    pub fn counted(self) -> Option<Acks> {
        (self.replicas > 0).then_some(self)
    }
}

impl fmt::Display for Acks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.count, self.replicas)
    }
}

impl WriteResponse {
    pub(super) fn new(result: WriteResult, secret: &TokenSecret, key: &Key, consistency: Consistency) -> WriteResponse {
        let WriteResult { created, context, live, acks, replicas, hinted, written_at, expires_at } = result;
        WriteResponse {
            created: created && !live.is_empty(),
            revision: context
                .of(Actor::STRONG)
                .filter(|_| consistency == Consistency::Strong)
                .map(|revisions| revisions.highest()),
            context: Token::of(context, &live).sign(secret, key, &live),
            acks: Acks { count: acks, replicas, hinted },
            written_at: written_at.wall(),
            expires_at,
        }
    }
}

impl ReadResponse<'_> {
    /// Returns the revision of a strong key's value, unless the value is absent or not committed.
    pub fn revision(&self) -> Option<u64> {
        self.view.values.first()?.revision().filter(|_| self.consistency == Consistency::Strong)
    }

    /// Returns whether the result of a batch lacks some of the selected values because of their size.
    pub(super) fn exceeds_inline_size(&self) -> bool {
        let shown = || self.selected().iter().take(if self.view.newest_wins { 1 } else { usize::MAX });
        shown().any(|sibling| sibling.content.is_chunked())
            || shown().map(|sibling| sibling.content.value.len()).sum::<usize>() > MAX_INLINE_VALUE_BYTES
    }

    /// Returns the selected siblings, newest first.
    pub fn selected(&self) -> &[Sibling] {
        let all = self.view.values.as_slice();
        let one = match &self.selection {
            Selection::All => return all,
            Selection::Sibling(id) => all.iter().find(|sibling| sibling.has_id(id)),
            Selection::Newest => all.first(),
        };
        one.map(std::slice::from_ref).unwrap_or_default()
    }

    /// Returns the context token for a response that consists of the single value `sibling`. If the conflict policy
    /// chose that value, the token also covers the siblings that lost to it.
    pub fn context_of_value(&self, sibling: &Sibling) -> String {
        let is_winner = self.view.newest_wins && !matches!(self.selection, Selection::Sibling(_));
        if is_winner { self.context(&self.view.values) } else { self.context([sibling]) }
    }

    /// Returns a context token that covers `returned`. Pass only the siblings whose values the client receives.
    pub fn context<'s>(&self, returned: impl IntoIterator<Item = &'s Sibling>) -> String {
        self.view.token(&self.secrets.signing(), &self.key, returned.into_iter())
    }

    /// Changes the status to [`ReadStatus::PreconditionFailed`] if a value was written after the second of `date`.
    pub fn apply_unmodified_since(&mut self, date: WallTime) {
        if self.view.values.iter().any(|value| value.content.written_at.wall().0 / SECOND_MS > date.0 / SECOND_MS) {
            self.status = ReadStatus::PreconditionFailed { etag: self.context([]) };
        }
    }

    pub(super) fn evaluate(&self, conditions: &VerifiedPreconditions) -> ReadStatus {
        let hash = self.view.visible_hash();
        if !conditions.allows(hash) {
            return ReadStatus::PreconditionFailed { etag: self.context([]) };
        }
        match &conditions.if_none_match {
            // Expiry hides a version without changing the hash, so a matching tag may be stale if any version has expired.
            Some(tags) if tags.matches(hash) && !self.view.hides_expired => {
                let known = self.view.values.iter().filter(|sibling| sibling.dots.iter().all(|dot| tags.covers(*dot)));
                ReadStatus::NotModified { context: self.context(known) }
            }
            _ => ReadStatus::Ok,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::HybridTime;
    use dunlin_model::causal::Dot;

    #[test]
    fn write_token_covers_only_the_write_and_its_context() {
        let dot = |counter| Dot { actor: Actor(1), counter };
        let (secret, key) = (TokenSecret::new([1; 32]), Key::new("k").unwrap());
        let result = WriteResult {
            created: false,
            context: [dot(1), dot(3)].into_iter().collect(),
            live: dot(3).into(),
            acks: 2,
            replicas: 3,
            hinted: 1,
            written_at: HybridTime::from_wall(WallTime(0)),
            expires_at: Some(WallTime(1500)),
        };
        let response = WriteResponse::new(result.clone(), &secret, &key, Consistency::Strong);
        assert_eq!((response.acks.to_string(), response.acks.hinted), ("2/3".into(), 1));
        let token = Token::verify(&[secret], &key, &response.context).unwrap();
        assert_eq!(token, Token::of(result.context, &dot(3).into()));
    }
}
