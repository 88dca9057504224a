//! The operations that a lock needs on a strong key.
//!
//! Each uses no other key. A transaction on several keys would lock the key of the lock, and would delay the holder's
//! renewals if its coordinator failed.

use crate::auth::Caller;
use crate::kv::{
    EntityTags, GetRequest, KeyValueService, Operation, OperationReply, Preconditions, ReadResponse, RequestOptions,
    Selection, ServiceError, TransactionRequest, Transactions, ValueAttributes, WriteRequest,
};
use crate::watch::get_when_changed;
use bytes::Bytes;
use dunlin_api::LOCK_TYPE;
use dunlin_core::replication::Comparison;
use dunlin_model::base::{Key, WallTime};
use std::time::Duration;

/// A strong key, and the caller that uses it.
#[derive(Debug, Clone)]
pub(super) struct StrongKey<'a> {
    pub(super) service: &'a KeyValueService,
    pub(super) caller: &'a Caller,
    pub(super) options: RequestOptions,
    pub(super) key: Key,
}

/// The value of a strong key.
#[derive(Debug, Clone)]
pub(super) struct Stored {
    pub(super) value: Bytes,
    pub(super) revision: u64,
    pub(super) expires_at: Option<WallTime>,
    pub(super) is_lock: bool,
}

/// The result of a read.
#[derive(Debug)]
pub(super) struct State {
    pub(super) stored: Option<Stored>,
    /// The entity tag, which also exists for a key without a value.
    pub(super) tag: String,
}

impl StrongKey<'_> {
    pub(super) async fn read(&self) -> Result<State, ServiceError> {
        Ok(State::of(&self.service.get(self.caller, self.get(None)).await.result?))
    }

    /// Reads the key once it does not match `tags`, or after `wait`.
    pub(super) async fn read_changed(&self, tags: EntityTags, wait: Duration) -> Result<State, ServiceError> {
        let reply = get_when_changed(self.service, self.caller, self.get(Some(tags)), wait, std::future::pending());
        Ok(State::of(&Box::pin(reply).await.result?))
    }

    /// Executes `write` if `comparison` is true. Returns whether it was, and the state afterwards.
    pub(super) async fn write_if(
        &self,
        comparison: Comparison,
        write: Operation,
    ) -> Result<(bool, State), ServiceError> {
        let request = TransactionRequest {
            comparisons: vec![(self.key.clone(), comparison)],
            then: vec![write, Operation::Get(self.get(None))],
            otherwise: vec![Operation::Get(self.get(None))],
        };
        let transactions = Transactions::new(self.service, self.caller, &self.options);
        let mut response = Box::pin(transactions.execute(request)).await?;
        match response.replies.pop() {
            Some(OperationReply::Read(reply)) => Ok((response.succeeded, State::of(&reply.result?))),
            _ => Err(ServiceError::UnexpectedOutcome { in_doubt: true }),
        }
    }

    pub(super) fn put(&self, value: Bytes, ttl_ms: u64) -> Operation {
        Operation::Put(self.write(), ValueAttributes::of_lock().expiring_after(ttl_ms), value)
    }

    pub(super) fn delete(&self) -> Operation {
        Operation::Delete(self.write())
    }

    fn write(&self) -> WriteRequest {
        WriteRequest { key: self.key.clone(), options: self.options, preconditions: Preconditions::default() }
    }

    fn get(&self, if_none_match: Option<EntityTags>) -> GetRequest {
        let preconditions = Preconditions { if_none_match, ..Preconditions::default() };
        GetRequest { key: self.key.clone(), options: self.options, preconditions, selection: Selection::All }
    }
}

impl State {
    fn of(read: &ReadResponse<'_>) -> State {
        let stored = read.selected().first().map(|sibling| Stored {
            value: sibling.content.value.clone(),
            revision: read.revision().unwrap_or_default(),
            expires_at: sibling.content.expires_at,
            is_lock: sibling.content.content_type == LOCK_TYPE,
        });
        State { stored, tag: read.context([]) }
    }
}
