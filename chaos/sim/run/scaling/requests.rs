//! The requests whose cost is measured. Each fails unless it has the expected result.

use super::cluster::WATCH_WAIT_MS;
use crate::checkers::{Property, Violation};
use crate::workload::{JobError, NodeIo};
use bytes::Bytes;
use dunlin_core::client::NodeClient;
use dunlin_core::listing::{ListDetail, ListingError, ListingMode, Pager};
use dunlin_core::node::{Watch, WatchEvent, WatchStart};
use dunlin_core::replication::{
    Command, Condition, CounterOperation, Failure, KeyOperation, NewContent, Operation, Options, Outcome,
    StrongOperation, Transaction, WatchedPrefixes,
};
use dunlin_model::causal::DotSet;
use dunlin_store::KeyQuery;

/// The number of keys that a listing finds.
pub(super) const LISTED_KEYS: usize = 10;

/// The name is a whole partition key, so that a watch of it involves the same nodes as a long poll.
const LOCK: &str = "strong/lock/";
const LOCK_QUEUE: &str = "strong/lock-queue";

fn value() -> Bytes {
    Bytes::from_static(&[b'v'; 100])
}

fn unexpected(detail: String) -> JobError {
    Violation::new(Property::ReadYourWrites, detail).into()
}

pub(super) async fn put(node: NodeIo, name: String) -> Result<(), JobError> {
    Ok(node.write(&node.key(name.as_bytes()), Some(value()), None, Options::default()).await?)
}

pub(super) async fn refused_put(node: NodeIo, name: String) -> Result<(), JobError> {
    match put(node, name).await {
        Err(JobError::Failed(Failure::DiskFull)) => Ok(()),
        other => Err(unexpected(format!("a write to a full namespace returned {other:?}"))),
    }
}

pub(super) async fn delete(node: NodeIo, name: String) -> Result<(), JobError> {
    Ok(node.write(&node.key(name.as_bytes()), None, None, Options::default()).await?)
}

pub(super) async fn get(node: NodeIo, name: String) -> Result<(), JobError> {
    let state = node.get(&node.key(name.as_bytes()), Options::default()).await?;
    if state.versions.is_empty() { Err(unexpected(format!("{name} is absent"))) } else { Ok(()) }
}

pub(super) async fn increment(node: NodeIo, number: usize) -> Result<(), JobError> {
    let key = node.key(format!("probe/counter-{number}").as_bytes());
    let operation = Operation::Counter(CounterOperation::Increment { by: 1, ttl_ms: None });
    match node.execute(Command { key, operation, options: Options::default() }).await {
        Outcome::Incremented { .. } => Ok(()),
        other => Err(ListingError::of(other).into()),
    }
}

pub(super) async fn delete_counter(node: NodeIo, number: usize) -> Result<(), JobError> {
    let key = node.key(format!("probe/counter-{number}").as_bytes());
    let operation = Operation::Counter(CounterOperation::Delete { seen: None, condition: Condition::Always });
    match node.execute(Command { key, operation, options: Options::default() }).await {
        Outcome::Written(_) => Ok(()),
        other => Err(ListingError::of(other).into()),
    }
}

/// Writes two keys, which are almost always in different partitions.
pub(super) async fn transaction(node: NodeIo, number: usize) -> Result<(), JobError> {
    let put = |side| {
        let key = node.key(format!("strong/{side}-{number}").as_bytes());
        (key, KeyOperation::Put(NewContent { value: value(), ..NewContent::default() }))
    };
    let transaction = Transaction { then: vec![put("from"), put("to")], ..Transaction::default() };
    node.call_strong(StrongOperation::Execute(transaction)).await?;
    Ok(())
}

pub(super) async fn list(node: NodeIo, prefix: &'static str) -> Result<(), JobError> {
    let query = KeyQuery { prefix: prefix.into(), ..KeyQuery::default() };
    let mut pager = Pager::new(query, ListDetail::Summary, ListingMode::Committed, Options::default());
    let mut found = 0;
    loop {
        let page = pager.next_page(&node.page(), 2 * LISTED_KEYS).await?;
        found += page.items.len();
        if page.next.is_none() {
            return if found == LISTED_KEYS { Ok(()) } else { Err(unexpected(format!("{prefix} has {found} keys"))) };
        }
    }
}

/// Takes a lock at `holder` and passes it to a waiter at the first node, in the steps of docs/internals/locks.md.
pub(super) async fn contend_for_lock(holder: NodeIo) -> Result<(), JobError> {
    let waiter = holder.cluster().connect((0, 1));
    let lock = holder.key(LOCK.as_bytes());
    let queue = holder.key(LOCK_QUEUE.as_bytes());
    let options = Options::default();
    let create = async |node: &NodeIo, key| node.write(key, Some(value()), Some(DotSet::default()), options).await;
    holder.get(&queue, options).await?;
    create(&holder, &lock).await?;
    waiter.get(&queue, options).await?;
    if create(&waiter, &lock).await.is_ok() {
        return Err(unexpected("two clients hold the lock".into()));
    }
    create(&waiter, &queue).await?;
    let mut watch = Watch::new(WatchedPrefixes::new([LOCK]), WatchStart::ExistingKeys);
    while !watch.next(&waiter, WATCH_WAIT_MS).await.map_err(JobError::Failed)?.contains(&WatchEvent::Synced) {}
    holder.write(&lock, None, None, options).await?;
    while watch.next(&waiter, WATCH_WAIT_MS).await.map_err(JobError::Failed)?.is_empty() {}
    create(&waiter, &lock).await?;
    waiter.write(&queue, None, None, options).await?;
    Ok(waiter.write(&lock, None, None, options).await?)
}
