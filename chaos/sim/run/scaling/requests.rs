//! The requests whose cost is measured. Each fails unless it has the expected result.

use crate::checkers::{Property, Violation};
use crate::workload::{JobError, NodeIo, SimKeys};
use bytes::Bytes;
use dunlin_core::client::NodeClient;
use dunlin_core::listing::{ListDetail, ListingError, ListingMode, Pager};
use dunlin_core::locks::AfterWait;
use dunlin_core::replication::{
    Command, Condition, CounterOperation, Failure, KeyOperation, NewContent, Operation, Options, Outcome,
    StrongOperation, Transaction,
};
use dunlin_store::KeyQuery;
use futures_util::future::try_join;
use std::time::Duration;

/// The number of keys that a listing finds.
pub(super) const LISTED_KEYS: usize = 10;

const LOCK: &str = "strong/lock";

const LOCK_TTL_MS: u64 = 10_000;

/// Long enough for the waiter to join the queue and to begin its long poll.
const HOLD_TIME: Duration = Duration::from_millis(50);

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

/// Takes a lock at `holder` and passes it to a waiter at the first node.
pub(super) async fn contend_for_lock(holder: NodeIo) -> Result<(), JobError> {
    let waiter = holder.cluster().connect((0, 1));
    let acquire = async |node, name, wait| {
        let lock = SimKeys::lock(node, LOCK, name);
        let grant = lock.acquire(LOCK_TTL_MS, wait, AfterWait::Leave, std::future::pending()).await;
        grant.map_err(|error| unexpected(format!("the {name} did not get the lock: {error:?}")))
    };
    let release = async |node, name| SimKeys::lock(node, LOCK, name).release().await.map_err(JobError::Failed);
    acquire(&holder, "holder", Duration::ZERO).await?;
    let hold = async {
        holder.sleep(HOLD_TIME).await;
        release(&holder, "holder").await
    };
    try_join(hold, acquire(&waiter, "waiter", Duration::from_millis(LOCK_TTL_MS / 2))).await?;
    release(&waiter, "waiter").await.map(drop)
}
