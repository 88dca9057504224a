//! The writers beside a continuous backup, and the check of a restore point.
//!
//! A writer soon moves on to new keys, because a later write would hide one that the backup has missed.

use crate::checkers::{Property, Violation};
use crate::config::STRONG_PREFIX;
use crate::workload::{ClusterIo, JobError, NodeIo, PROBE_PREFIX, Values, overwrite};
use bytes::Bytes;
use dunlin_core::backup::MAX_WRITE_TIME;
use dunlin_core::listing::ListingError;
use dunlin_core::replication::{KeyOperation, NewContent, StrongOperation, Transaction};
use dunlin_model::base::Key;
use futures_util::future::join_all;
use std::cell::RefCell;
use std::time::Duration;

/// The prefix of each writer, and the number of keys in its records.
const WRITERS: [(&str, usize); 4] = [(PROBE_PREFIX, 1), (STRONG_PREFIX, 1), (STRONG_PREFIX, 2), (STRONG_PREFIX, 3)];

/// The fraction of the transactions that also increment a shared key.
const CONTENDED: f64 = 0.3;

/// The history of all writers.
#[derive(Default)]
pub(super) struct Records {
    records: RefCell<Vec<Record>>,
    last_failure: RefCell<Option<ListingError>>,
}

/// Keys that are always written together, with consecutive versions.
struct Record {
    keys: Vec<Key>,
    /// The last version that later restore points must contain.
    acknowledged: u32,
    sent: u32,
}

/// Every third version is a delete.
fn value_of(version: u32) -> Option<Bytes> {
    if version.is_multiple_of(3) { None } else { Some(version.to_string().into()) }
}

impl Records {
    /// Runs the writers until the future is dropped.
    pub(super) async fn write(&self, cluster: &ClusterIo) {
        join_all(WRITERS.map(|(prefix, keys)| async move {
            loop {
                if let Err(error) = self.write_record(cluster, prefix, keys).await {
                    self.last_failure.replace(Some(error));
                }
            }
        }))
        .await;
    }

    /// Stops at the first failure, because that write may still take effect later.
    async fn write_record(&self, cluster: &ClusterIo, prefix: &str, keys: usize) -> Result<(), ListingError> {
        let node = cluster.until_success(async |node| Ok(node)).await;
        let index = self.records.borrow().len();
        let keys: Vec<Key> = (0..keys).map(|key| node.key(format!("{prefix}{key}/{index}").as_bytes())).collect();
        self.records.borrow_mut().push(Record { keys: keys.clone(), acknowledged: 0, sent: 0 });
        for version in 1..=cluster.pick(&[1, 2, 3, 14, 15]) {
            cluster.sleep(Duration::from_millis(cluster.pick(&[1, 50, 200, 400]))).await;
            let started = cluster.now();
            self.records.borrow_mut()[index].sent = version;
            write_version(&cluster.connect_to_any()?, &keys, version).await?;
            if prefix == STRONG_PREFIX || cluster.now().since(started) <= MAX_WRITE_TIME {
                self.records.borrow_mut()[index].acknowledged = version;
            }
        }
        Ok(())
    }

    pub(super) fn take_failure(&self) -> Option<ListingError> {
        self.last_failure.take()
    }

    /// Returns the oldest version of each record that a restore point may have if it begins now.
    pub(super) fn acknowledged(&self) -> Vec<u32> {
        self.records.borrow().iter().map(|record| record.acknowledged).collect()
    }

    /// Checks that all keys of each record have the same version, which is not older than the `acknowledged` one.
    pub(super) fn check(&self, values: &Values, acknowledged: &[u32]) -> Result<(), JobError> {
        let values_of = |key: &Key| -> Vec<Bytes> {
            values.get(key).into_iter().flatten().map(|sibling| sibling.content.value.clone()).collect()
        };
        for (index, Record { keys, sent, .. }) in self.records.borrow().iter().enumerate() {
            let found: Vec<Vec<Bytes>> = keys.iter().map(values_of).collect();
            if found.iter().any(|other| *other != found[0]) {
                let detail = format!("a restore point has part of a transaction: {keys:?} are {found:?}");
                return Err(Violation::new(Property::Serializability, detail).into());
            }
            let oldest = acknowledged.get(index).copied().unwrap_or(0);
            if !(oldest..=*sent).any(|version| found[0] == Vec::from_iter(value_of(version))) {
                let detail = format!("a restore point has {found:?} for {keys:?}; expected version {oldest} to {sent}");
                return Err(Violation::new(Property::ReadYourWrites, detail).into());
            }
        }
        Ok(())
    }
}

async fn write_version(node: &NodeIo, keys: &[Key], version: u32) -> Result<(), ListingError> {
    if let [key] = keys {
        return overwrite(node, key, value_of(version)).await;
    }
    let operation = match value_of(version) {
        Some(value) => KeyOperation::Put(NewContent { value, ..NewContent::default() }),
        None => KeyOperation::Delete,
    };
    let mut then: Vec<_> = keys.iter().map(|key| (key.clone(), operation.clone())).collect();
    if node.cluster().chance(CONTENDED) {
        let shared = node.key(format!("{STRONG_PREFIX}shared").as_bytes());
        then.push((shared, KeyOperation::Increment { by: 1, ttl_ms: None }));
    }
    node.call_strong(StrongOperation::Execute(Transaction { then, ..Transaction::default() })).await?;
    Ok(())
}
