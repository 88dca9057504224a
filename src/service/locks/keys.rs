//! Passes the operations of a lock through the key-value service, which authorizes, charges, records and counts them.

use crate::auth::Caller;
use crate::client::Trace;
use crate::kv::{
    self, Charging, GetRequest, KeyAccess, KeyValueService, Operation, Preconditions, Purpose, ReadResponse,
    RequestOptions, ServiceError, TransactionRequest, ValueAttributes, WriteRequest,
};
use crate::usage::QuotaError;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE;
use bytes::Bytes;
use dunlin_api::{LOCK_TYPE, Role};
use dunlin_core::client::NodeClient;
use dunlin_core::locks::{Lock, LockKeys, Stored, Write};
use dunlin_core::replication::{Comparison, Failure, TransactionError};
use dunlin_model::base::limits::MAX_KEY_BYTES;
use dunlin_model::base::{ClusterVersion, Key, KeyPrefix};
use dunlin_model::register::LOCK_QUEUE_SUFFIX;
use ring::digest::{SHA256, digest};

/// The keys of locks, as one caller may use them.
#[derive(Debug, Clone)]
pub struct CallerKeys<'a> {
    service: &'a KeyValueService,
    caller: &'a Caller,
    options: RequestOptions,
    queue: Key,
    trace: Trace,
}

impl<'a> CallerKeys<'a> {
    /// Begins a request for a lock. Requires a strong key, and the `write` role for it and for its queue. Only the options
    /// `timeout_ms` and `explain` apply. The calls are added to `trace`.
    pub fn lock(
        service: &'a KeyValueService,
        caller: &'a Caller,
        options: RequestOptions,
        key: Key,
        holder: Bytes,
        trace: Trace,
    ) -> Result<Lock<Self>, ServiceError> {
        KeyAccess::new(service, caller).authorize_key(Role::Write, &key)?;
        if service.is_eventual(&key) {
            let failure = TransactionError::NotStrong(KeyPrefix::new(key.as_bytes())).into();
            return Err(ServiceError::Failed { failure, coordinator: None, context: None });
        }
        let queue =
            Key::new(queue_key(key.as_bytes())).map_err(|_| ServiceError::UnexpectedOutcome { in_doubt: false })?;
        caller.authorize_key(Role::Write, &queue)?;
        let options = RequestOptions { purpose: Purpose::Lock, ..options };
        Ok(Lock::new(
            CallerKeys { service, caller, options, queue: queue.clone(), trace },
            key,
            queue,
            holder,
            service.lock_queues(),
        ))
    }

    fn get(&self, key: &Key) -> GetRequest {
        GetRequest::new(key.clone(), self.options)
    }

    async fn execute(
        &self,
        key: &Key,
        comparison: Comparison,
        write: Write,
        charging: Charging,
    ) -> Result<(bool, Option<Stored>), ServiceError> {
        // Data that equals the holder is no lock. Nodes of release 0.4.0 cannot compare that.
        let version = self.service.core().view().layouts.newest().cluster_version;
        let comparison = match comparison {
            Comparison::Value(holder) if version >= ClusterVersion::V6 => Comparison::Holder(holder),
            other => other,
        };
        let write = match write {
            Write::Put(value, ttl_ms) => kv::Write::Put(ValueAttributes::of_lock().expiring_after(ttl_ms), value),
            Write::Touch(ttl_ms) => kv::Write::Touch(Some(ttl_ms)),
            Write::Delete => kv::Write::Delete,
        };
        let write = Operation::Write(WriteRequest::new(key.clone(), self.options, Preconditions::default()), write);
        let transaction = Operation::Transaction(Box::new(TransactionRequest {
            comparisons: vec![(key.clone(), comparison)],
            then: vec![write, Operation::Get(self.get(key))],
            otherwise: vec![Operation::Get(self.get(key))],
            options: self.options,
            charging,
        }));
        let reply = Box::pin(self.service.execute_one(self.caller, transaction, None)).await;
        self.trace.add(reply.explanation);
        let (succeeded, mut results) = reply.result?.into_executed();
        let read = results.pop().ok_or(ServiceError::UnexpectedOutcome { in_doubt: true })??.into_read()?;
        Ok((succeeded, stored(&read)))
    }

    /// Takes a free lock. Only a lock that has neither a holder nor waiters is new data, which needs space.
    async fn take(&self, key: &Key, free: Comparison, put: Write) -> Result<(bool, Option<Stored>), ServiceError> {
        let refusal = match self.execute(key, free.clone(), put.clone(), Charging::Charged).await {
            Err(error @ (ServiceError::Quota(_) | ServiceError::Failed { failure: Failure::DiskFull, .. })) => error,
            result => return result,
        };
        if let Some(held) = self.read(key).await? {
            return Ok((false, Some(held)));
        }
        if self.read(&self.queue).await?.is_none() {
            return Err(refusal);
        }
        // A history records each change of the holder, so these could otherwise fill the disks.
        if matches!(refusal, ServiceError::Quota(QuotaError::ExceededWithHistory { .. })) {
            self.service.quotas().check_room_for_touch(self.caller, key).await?;
        }
        self.execute(key, free, put, Charging::Exempt).await
    }
}

impl LockKeys for CallerKeys<'_> {
    type Error = ServiceError;

    fn node(&self) -> &impl NodeClient {
        self.service.client()
    }

    async fn read(&self, key: &Key) -> Result<Option<Stored>, ServiceError> {
        // A wait can outlast the caller's access.
        let caller = self.service.authenticator().resolve(self.caller.credential(), self.service.now());
        let reply = Box::pin(self.service.get(&caller, self.get(key))).await;
        self.trace.add(reply.explanation);
        Ok(stored(&reply.result?))
    }

    async fn write_if(
        &self,
        key: &Key,
        comparison: Comparison,
        write: Write,
    ) -> Result<(bool, Option<Stored>), ServiceError> {
        match write {
            Write::Put(..) if *key != self.queue => self.take(key, comparison, write).await,
            _ => self.execute(key, comparison, write, Charging::Exempt).await,
        }
    }

    fn begin_wait(&self) -> impl Send {
        self.service.metrics().watches().start()
    }

    fn failure_of(error: &ServiceError) -> Option<&Failure> {
        match error {
            ServiceError::Failed { failure, .. } => Some(failure),
            ServiceError::ChangeBlocked(_) => Some(&Failure::NotReady),
            _ => None,
        }
    }
}

fn stored(read: &ReadResponse<'_>) -> Option<Stored> {
    read.selected().first().map(|sibling| Stored {
        value: sibling.content.value.clone(),
        revision: read.revision().unwrap_or_default(),
        expires_at: sibling.content.expires_at,
        is_lock: sibling.content.content_type == LOCK_TYPE,
    })
}

/// Returns the key of a lock's queue. A hash replaces the end of a lock key that leaves no room for the suffix.
fn queue_key(lock_key: &[u8]) -> Vec<u8> {
    let room = MAX_KEY_BYTES - LOCK_QUEUE_SUFFIX.len();
    let mut key = lock_key.to_vec();
    if key.len() > room {
        let hash = URL_SAFE.encode(digest(&SHA256, lock_key));
        key.truncate(room - hash.len());
        key.extend_from_slice(hash.as_bytes());
    }
    key.extend_from_slice(LOCK_QUEUE_SUFFIX);
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lock_key_has_the_same_queue_as_in_older_clients() {
        assert_eq!(queue_key(&[b'k'; 1011]), ("k".repeat(1011) + "#dunlin-queue").into_bytes());
        let hashed = "k".repeat(967) + "pxOWO8VCDhvPXLCdoZokpntlzCy0Y0_jGuTS3f_gS2I=#dunlin-queue";
        assert_eq!(queue_key(&[b'k'; 1012]), hashed.into_bytes());
    }
}
