//! Writers whose values name their request, and the readers of their changes.

use super::check::{Outcomes, Sent, Written, check_chains, check_complete, check_order};
use crate::checkers::{Property, Violation};
use crate::workload::{ClusterIo, JobError, NodeIo, STRONG_PREFIX};
use dunlin_core::client::NodeClient;
use dunlin_core::listing::ListingError;
use dunlin_core::replication::{
    ClientRequest, Command, Comparison, Condition, Failure, HistoryCursor, HistoryKeys, HistoryPage, HistoryQuery,
    HistoryStart, KeyOperation, KeyRequest, NewContent, Operation, Options, Outcome, StrongOperation, StrongOutcome,
    Transaction,
};
use dunlin_model::base::Key;
use dunlin_model::register::{Author, Change};
use dunlin_model::ring::HistoryShard;
use futures_util::future::{join, join_all};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

const WRITERS: usize = 6;
const REQUESTS_PER_WRITER: usize = 20;

/// The first segment is the partition key, if the run has those.
const NAMES: [&str; 7] = ["a/1", "a/2", "a/3", "b/1", "b/2", "c/1", "d/1"];

/// The TTL of some values in milliseconds.
const TTL_MS: u64 = 300;

/// The requests of the writers, and the changes that one reader has followed.
#[derive(Default)]
pub(super) struct HistoryWorkload {
    sent: RefCell<Outcomes>,
    followed: RefCell<Vec<Change>>,
    cursor: RefCell<Option<String>>,
}

impl HistoryWorkload {
    /// Runs the writers, and reads pages meanwhile.
    pub(super) async fn write_and_follow(&self, cluster: &ClusterIo) -> Result<(), JobError> {
        let is_writing = Cell::new(true);
        let write = async || {
            for _ in 0..REQUESTS_PER_WRITER {
                self.write(cluster).await;
                cluster.sleep(Duration::from_millis(cluster.pick(&[0, 0, 0, 5, 50, 400]))).await;
            }
        };
        let writers = async {
            join_all((0..WRITERS).map(|_| write())).await;
            is_writing.set(false);
        };
        let reader = async {
            while is_writing.get() {
                self.follow(cluster).await?;
                cluster.sleep(Duration::from_millis(cluster.pick(&[0, 1, 5, 100]))).await;
            }
            Ok(())
        };
        join(reader, writers).await.0
    }

    async fn write(&self, cluster: &ClusterIo) {
        let Ok(node) = cluster.connect_to_any() else { return };
        let id = self.sent.borrow().len() as u64;
        let mut writes = BTreeMap::new();
        for _ in 0..cluster.pick(&[1, 1, 2, 3, 4]) {
            let expiry = cluster.chance(0.1).then_some(TTL_MS).into();
            let content = NewContent { value: id.to_string().into(), expiry, ..NewContent::default() };
            writes.insert(key(&node, cluster.pick(&NAMES)), cluster.chance(0.8).then_some(content));
        }
        let puts = writes.iter().map(|(key, content)| (key.clone(), content.is_some())).collect();
        self.sent.borrow_mut().push(Sent { start: cluster.now(), end: None, puts, written: Written::Unknown });
        let keys = Vec::from_iter(writes.keys().cloned());
        let (name, written) = match send(
            &node,
            writes,
            Author { caller: "writer".into(), transaction: id, is_restore: false, changes: None },
        )
        .await
        {
            Outcome::Failed(Failure::NotReady) if node.has_exited() => ("unknown", Written::Unknown),
            Outcome::Failed(failure) if !failure.nothing_written() => ("unknown", Written::Unknown),
            Outcome::Written(result) => ("acknowledged", Written::with_results(keys, vec![Outcome::Written(result)])),
            Outcome::Strong(StrongOutcome::Executed { succeeded: true, results }) => {
                ("acknowledged", Written::with_results(keys, results))
            }
            _ => ("refused", Written::Nothing),
        };
        cluster.count(&format!("history: {name}"));
        let sent = &mut self.sent.borrow_mut()[id as usize];
        sent.end = (written != Written::Unknown).then(|| cluster.now());
        sent.written = written;
    }

    /// Reads the next page at any node, and returns whether the reader has caught up.
    async fn follow(&self, cluster: &ClusterIo) -> Result<bool, JobError> {
        let keys = HistoryKeys::Prefix(STRONG_PREFIX.into());
        let cursor = self
            .cursor
            .borrow()
            .as_ref()
            .and_then(|text| HistoryCursor::decode(text.as_bytes(), &keys, HistoryShard::ALL));
        let began = cluster.now();
        let Some(page) = read(cluster, &keys, cursor).await? else { return Ok(false) };
        self.cursor.replace(Some(page.next.encode(&keys, HistoryShard::ALL)));
        self.followed.borrow_mut().extend(page.changes);
        if !page.has_more {
            check_complete(&self.sent.borrow(), &self.followed.borrow(), began).map_err(violation)?;
        }
        Ok(!page.has_more)
    }

    /// Compares the followed changes with the outcomes, with the values of the keys, and with the history of each key.
    pub(super) async fn check_all(&self, cluster: &ClusterIo) -> Result<(), JobError> {
        cluster.sleep(Duration::from_millis(10 * TTL_MS)).await;
        let mut values = BTreeMap::new();
        for name in NAMES {
            let read = async |node: NodeIo| {
                let key = key(&node, name);
                Ok((node.get(&key, Options::default()).await?, key))
            };
            let (state, key) = cluster.until_success(read).await;
            values.insert(key, state.versions.first().map(|version| version.content.value.clone()));
        }
        while !self.follow(cluster).await? {}
        let followed = self.followed.take();
        check_chains(&followed, &values).map_err(violation)?;
        check_order(&self.sent.borrow(), &followed).map_err(violation)?;
        for key in values.into_keys() {
            let expected = Vec::from_iter(followed.iter().filter(|change| change.key == key).cloned());
            let found = read_all(cluster, &HistoryKeys::Key(key)).await?;
            if found != expected {
                return Err(violation(format!("the history of a key is {found:?} instead of {expected:?}")));
            }
        }
        followed.iter().for_each(|change| cluster.count(&format!("history: {:?}", change.kind)));
        Ok(())
    }
}

fn key(node: &NodeIo, name: &str) -> Key {
    node.key(format!("{STRONG_PREFIX}{name}").as_bytes())
}

fn violation(detail: String) -> JobError {
    JobError::Violation(Violation::new(Property::History, detail))
}

/// Sends one write on its own, and several as a transaction. Some transactions have a false comparison.
async fn send(node: &NodeIo, mut writes: BTreeMap<Key, Option<NewContent>>, author: Author) -> Outcome {
    if writes.len() == 1
        && let Some((key, content)) = writes.pop_first()
    {
        let operation = Operation::Write { content, seen: None, condition: Condition::Always };
        let write =
            KeyRequest { author: Some(author), ..Command { key, operation, options: Options::default() }.into() };
        return node.submit(ClientRequest::Command(write.into())).await;
    }
    let mut transaction = Transaction { author: Some(author), ..Transaction::default() };
    for (key, content) in writes {
        if node.cluster().chance(0.05) {
            transaction.comparisons.push((key.clone(), Comparison::Revision(u64::MAX)));
        }
        transaction.then.push((key, content.map_or(KeyOperation::Delete, KeyOperation::Put)));
    }
    match node.call_strong(StrongOperation::Execute(transaction)).await {
        Err(ListingError::Failed(failure)) => Outcome::Failed(failure),
        result => result.expect("a request fails only with a failure"),
    }
}

/// Returns `None` after a failure that a client would retry.
async fn read(
    cluster: &ClusterIo,
    keys: &HistoryKeys,
    cursor: Option<HistoryCursor>,
) -> Result<Option<HistoryPage>, JobError> {
    let start = cursor.map_or(HistoryStart::Oldest, HistoryStart::After);
    let limit = cluster.pick(&[1, 3, 100, 100, 100]);
    let query = Box::new(HistoryQuery { keys: keys.clone(), start, limit, shard: HistoryShard::ALL, only: None });
    match async { cluster.connect_to_any()?.call_strong(StrongOperation::ReadHistory(query)).await }.await {
        Ok(Outcome::Strong(StrongOutcome::History(page))) if page.changes.len() <= limit => Ok(Some(*page)),
        Err(ListingError::Failed(failure)) if !matches!(failure, Failure::Transaction(_)) => {
            cluster.sleep(Duration::from_millis(100)).await;
            Ok(None)
        }
        other => Err(violation(format!("a page of at most {limit} changes is {other:?}"))),
    }
}

async fn read_all(cluster: &ClusterIo, keys: &HistoryKeys) -> Result<Vec<Change>, JobError> {
    let mut changes = Vec::new();
    let mut cursor = None;
    loop {
        let Some(page) = read(cluster, keys, cursor.clone()).await? else { continue };
        changes.extend(page.changes);
        if !page.has_more {
            return Ok(changes);
        }
        cursor = Some(page.next);
    }
}
