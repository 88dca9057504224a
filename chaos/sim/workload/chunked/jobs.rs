//! What the clients of chunked values do, and what they check.

use super::task::{Output, TaskIo};
use crate::config::ChunkedWorkload;
use crate::workload::bulk::NodeIo;
use bytes::Bytes;
use dunlin_core::client::NodeClient;
use dunlin_core::large::{
    ChunkRanges, Collector, Entry, PassScope, Reclaim, Upload, UploadError, UploadOwner, UploadSettings, UploadState,
};
use dunlin_core::replication::{Command, Condition, ListCommand, NewContent, Operation, Options, Outcome, Quorum};
use dunlin_model::base::{Key, Keyspace, Random};
use dunlin_model::causal::{Content, DotSet, Filled, Part, Version};
use dunlin_store::KeyQuery;
use std::collections::BTreeSet;
use std::time::Duration;

/// The longest pause between two passes of a collector, in milliseconds.
const MAX_COLLECTOR_PAUSE_MS: u64 = 4_000;

/// For how many milliseconds the outcome of an upload is kept.
const RETENTION_MS: u64 = 5_000;

/// Returns the value that a content type of the form `seed size` describes.
fn expected(content_type: &str) -> Option<Bytes> {
    let (seed, size) = content_type.split_once(' ')?;
    let mut random = Random::from_seed(seed.parse().ok()?);
    Some((0..size.parse::<u64>().ok()?).map(|_| random.u64() as u8).collect())
}

/// Runs one random request for `key`.
pub(super) async fn request(store: TaskIo, settings: ChunkedWorkload, key: Key) {
    match store.below(10) {
        0..5 => {
            if upload(&store, settings, key).await.is_err() {
                store.output(Output::Count("chunked: upload failed"));
            }
        }
        5..8 => _ = read(&store, &key).await,
        _ => {
            // A small sibling takes the chunk lists of its key into hints.
            let content = store.chance(0.5).then(NewContent::default);
            store.node.execute(write(&store, key, content)).await;
        }
    }
}

/// Returns a write that replaces all values, adds a sibling, or has a condition.
fn write(store: &TaskIo, key: Key, content: Option<NewContent>) -> Command {
    let (seen, condition) = match store.below(5) {
        0 if !store.node.is_strong(&key) => (Some(DotSet::EMPTY), Condition::Always),
        1 => (None, Condition::Exists),
        _ => (None, Condition::Always),
    };
    Command { key, operation: Operation::Write { content, seen, condition }, options: Options::default() }
}

async fn upload(store: &TaskIo, settings: ChunkedWorkload, key: Key) -> Result<(), UploadError> {
    let chunk_bytes = settings.chunk_bytes;
    let sizes: Vec<u64> = (0..=store.below(3)).map(|_| store.below(3 * u64::from(chunk_bytes))).collect();
    let content_type = format!("{} {}", store.node.random(), sizes.iter().sum::<u64>());
    let mut value = expected(&content_type).expect("the content type is well-formed");
    let ttl_ms = store.chance(0.15).then(|| 1 + store.below(10_000));
    let settings = UploadSettings {
        owner: UploadOwner::default(),
        key,
        attributes: NewContent { content_type, expiry: ttl_ms.into(), ..NewContent::default() },
        chunk_bytes: chunk_bytes.try_into().expect("a chunk is not empty"),
        idle_ms: settings.idle.as_millis() as u64,
        retention_ms: RETENTION_MS,
    };
    let upload = Upload::begin(store.node.clone(), settings).await?;
    for (size, number) in sizes.into_iter().zip(1..) {
        let bytes = value.split_to(size as usize);
        // A part that is sent twice leaves unused chunks beside the used ones.
        for _ in 0..if store.chance(0.2) { 2 } else { 1 } {
            upload.add_part(number, write_part(&upload, &bytes).await?).await?;
        }
    }
    match store.below(10) {
        0 => upload.close().await,
        1 => Ok(()),
        2 => {
            let discard = async {
                store.node.sleep(Duration::from_millis(store.below(100))).await;
                upload.discard().await
            };
            futures_util::future::try_join(complete(store, &upload), discard).await.map(drop)
        }
        _ => complete_twice(store, &upload).await,
    }
}

async fn write_part(upload: &Upload<NodeIo>, bytes: &Bytes) -> Result<Part, UploadError> {
    let mut writer = upload.writer(Quorum::Majority);
    for chunk in bytes.chunks(upload.settings().chunk_bytes.get() as usize) {
        writer.write(bytes.slice_ref(chunk), ()).await?;
    }
    writer.finish().await
}

/// Completes an upload with two racing requests, as a client that retries does.
async fn complete_twice(store: &TaskIo, upload: &Upload<NodeIo>) -> Result<(), UploadError> {
    let started = store.node.now().wall;
    let later = async {
        store.node.sleep(Duration::from_millis(if store.chance(0.5) { 0 } else { store.below(500) })).await;
        complete(store, upload).await
    };
    match futures_util::future::join(complete(store, upload), later).await {
        // After the retention time, the record of the first write may be gone.
        (Ok(Outcome::Written(one)), Ok(Outcome::Written(other)))
            if one != other && store.node.now().wall.0.abs_diff(started.0) < RETENTION_MS =>
        {
            store.output(Output::Corrupt(format!("upload {} was written twice: {one:?}, {other:?}", upload.id())));
        }
        (Ok(Outcome::Written(_)), _) | (_, Ok(Outcome::Written(_))) => {
            store.output(Output::Count("chunked: value written"));
        }
        (result, _) => _ = result?,
    }
    Ok(())
}

async fn complete(store: &TaskIo, upload: &Upload<NodeIo>) -> Result<Outcome, UploadError> {
    let upload = match Upload::find(store.node.clone(), upload.id()).await? {
        UploadState::Open(upload) => upload,
        UploadState::Completed(_, result) => return result.map(Outcome::Written).ok_or(UploadError::InDoubt),
    };
    let UploadSettings { key, attributes, .. } = upload.settings().clone();
    let content = upload.join(upload.consecutive_parts().await?, attributes).await?;
    upload.complete(write(store, key, Some(content))).await
}

async fn get(store: &TaskIo, key: &Key, r: Quorum) -> Option<Filled> {
    let options = Options { r, ..Options::default() };
    match store.node.execute(Command { key: key.clone(), operation: Operation::Get, options }).await {
        Outcome::Read(result) => Some(result.state),
        _ => None,
    }
}

/// Reads all values of a key and checks their bytes. Returns the versions, unless a request has failed.
async fn read(store: &TaskIo, key: &Key) -> Option<Vec<Version>> {
    let state = get(store, key, Quorum::Majority).await?;
    for Version { dot, content } in &state.versions {
        match bytes_of(store, content).await {
            Ok(bytes) if bytes == expected(&content.content_type).unwrap_or_default() => {
                store.output(Output::Count(if content.is_chunked() {
                    "chunked: value read"
                } else {
                    "chunked: inline"
                }));
            }
            Ok(bytes) => store.fail(format!("{key} has the wrong bytes {bytes:?} in {content:?}")),
            Err(UploadError::Incomplete) => {
                // The value may have been superseded meanwhile, but then no replica may return it any more.
                if get(store, key, Quorum::Count(1)).await?.has(*dot) {
                    store.output(Output::Corrupt(format!("{key} lacks a chunk of {content:?}")));
                }
            }
            Err(_) => return None,
        }
    }
    Some(state.versions.into_vec())
}

async fn bytes_of(store: &TaskIo, content: &Content) -> Result<Vec<u8>, UploadError> {
    let mut bytes = content.value.to_vec();
    for range in content.chunks.iter().flat_map(|list| ChunkRanges::new((**list).clone(), 0..u64::MAX)) {
        bytes.extend(range.read(store.node.clone()).await?);
    }
    Ok(bytes)
}

/// Collects chunks until the process exits.
pub(super) async fn collect(store: TaskIo, grace: Duration) {
    let mut collector = Collector::new(store.node.clone(), grace, Reclaim::default());
    loop {
        store.node.sleep(Duration::from_millis(store.below(MAX_COLLECTOR_PAUSE_MS))).await;
        let partitioning = store.node.view().layout().partitioning;
        let scope = if store.chance(0.5) {
            PassScope::Cluster
        } else {
            PassScope::Partitions(partitioning, partitioning.all().collect())
        };
        if collector.pass(&scope).await.deleted > 0 {
            store.output(Output::Count("chunked: garbage deleted"));
        }
    }
}

/// Checks all values of `keys`, and searches for an internal object that none of them needs.
pub(super) async fn audit(store: TaskIo, keys: Vec<Key>) {
    let finding = find_leak(&store, &keys).await.unwrap_or_else(|| Some("a request of the audit failed".into()));
    store.output(Output::Audited(finding));
}

async fn find_leak(store: &TaskIo, keys: &[Key]) -> Option<Option<String>> {
    let mut needed = BTreeSet::new();
    for key in keys {
        for list in read(store, key).await?.iter().filter_map(|version| version.content.chunks.as_deref()) {
            needed.insert(Entry::Completion.key(list.upload));
            needed.extend(ChunkRanges::new(list.clone(), 0..u64::MAX).map(|range| range.key().clone()));
        }
    }
    let prefix = Bytes::from(Keyspace::Uploads.prefix(&[]));
    let mut from = Bytes::new();
    loop {
        let query = KeyQuery { prefix: prefix.clone(), from, limit: 100, ..KeyQuery::default() };
        let options = Options { r: Quorum::All, ..Options::default() };
        let Outcome::Listed(page) = store.node.list(ListCommand { query, options }).await else { return None };
        if let Some(leak) = page.keys.iter().find(|key| !needed.contains(*key)) {
            return Some(Some(format!("no value needs {:?}", Entry::parse(leak))));
        }
        let Some(last) = page.reach.through() else { return Some(None) };
        from = [last, &[0]].concat().into();
    }
}
