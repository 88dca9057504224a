//! Collects the changes since the last restore point in temporary runs.

use super::digests::Digests;
use super::directory::FileName;
use super::guard::FileGuard;
use super::in_background;
use super::points::{Header, Origin, Points, changed_conflict_policies, policies_of};
use crate::backup::archive::ArchiveWriter;
use crate::backup::manifest::Manifest;
use crate::backup::marker::unfinished;
use crate::backup::restore_time::wall_time;
use crate::backup::runs::{RecordKind, Runs, deletion_line};
use crate::backup::snapshot::Source;
use crate::data::entry::{is_lock, line_of};
use crate::data::exporter::{BATCH_KEYS, Exporter, KeyReader};
use crate::data::pages::Pages;
use anyhow::{Context, Result};
use dunlin_api::{Item, Timestamp};
use dunlin_client::{Method, Query, Request};
use dunlin_core::backup::{Consistency, Journal};
use dunlin_model::base::{KeyPrefix, WallTime};
use dunlin_service::auth::StoredCredentials;
use futures_util::{StreamExt, stream};
use serde_json::Value;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;

/// The number of listing pages in one run.
const PAGES_PER_RUN: usize = 32;

/// The number of batches of reads in flight. The backup must keep up with many concurrent writers.
const CONCURRENT_BATCHES: usize = 4;

/// The last restore point, as far as the next one depends on it.
pub(super) struct Stored {
    /// `None` if the next restore point must be a base.
    header: Option<Header>,
    /// The newest file, even if it is unreadable.
    last: Option<FileName>,
    policies: Value,
    /// Includes the changes since the restore point.
    digests: Digests,
}

pub(super) struct FileJournal<'a> {
    source: &'a Source<'a>,
    points: &'a Points,
    origin: &'a Origin,
    stored: Stored,
    changes: Runs,
    /// The keys that a comparison has yet to see, in the cluster and in the last restore point.
    comparison: Option<(Pages<'a>, Runs)>,
    started_at: WallTime,
    /// The prefixes of the unfinished restores, each with its restore point if it has one.
    restoring: BTreeMap<KeyPrefix, Option<Timestamp>>,
    guard: FileGuard<'a>,
    /// The last credentials with their ETag. Each export of them adds a line to the audit log.
    credentials: Option<(String, StoredCredentials)>,
}

impl Stored {
    /// Reads and verifies the last restore point.
    pub(super) fn load(points: &Points) -> io::Result<Stored> {
        let last = points.files()?.pop();
        if let Some(last) = last {
            match Stored::read(points, last) {
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    eprintln!("warning: {error}. Starting again with a new base backup");
                }
                result => return result,
            }
        }
        Ok(Stored { header: None, last, policies: Value::Null, digests: Digests::new(points.directory())? })
    }

    fn read(points: &Points, last: FileName) -> io::Result<Stored> {
        let mut state = points.state(last, &[])?;
        let mut digests = Digests::new(points.directory())?;
        while let Some(record) = state.records.pop()? {
            if record.kind == RecordKind::Values {
                digests.replace(&record.key, Some(&record.line))?;
            }
        }
        Ok(Stored { header: Some(state.header), last: Some(last), policies: state.policies, digests })
    }

    pub(super) fn cursor(&self) -> Option<String> {
        self.header.as_ref().map(|header| header.cursor.clone())
    }
}

impl<'a> FileJournal<'a> {
    pub(super) fn new(
        source: &'a Source<'a>,
        points: &'a Points,
        origin: &'a Origin,
        stored: Stored,
        guard: FileGuard<'a>,
    ) -> Self {
        FileJournal {
            source,
            points,
            origin,
            stored,
            changes: Runs::default(),
            comparison: None,
            started_at: WallTime(0),
            restoring: BTreeMap::new(),
            guard,
            credentials: None,
        }
    }

    fn reader(&self) -> KeyReader<'a> {
        KeyReader::new(self.source.session, self.source.quorum)
    }

    async fn start_comparison(&self) -> Result<(Pages<'a>, Runs)> {
        let mut stored = Runs::default();
        if let Some(point) = self.stored.header.as_ref().map(Header::file_name) {
            let points = self.points.clone();
            stored = in_background(move || points.state(point, &[])).await?.records;
        }
        Ok((self.reader().pages(Query::default().prefix(self.source.prefix)), stored))
    }

    /// Records the deletion of the `stored` keys before the next `listed` one, or of all if there is none.
    fn delete_unlisted(
        &mut self,
        run: &mut ArchiveWriter<File>,
        stored: &mut Runs,
        listed: Option<&[u8]>,
    ) -> Result<()> {
        while listed.is_none_or(|listed| stored.key() <= Some(listed))
            && let Some(record) = stored.pop()?
        {
            if listed != Some(&record.key) {
                self.delete(run, &record.key)?;
            }
        }
        Ok(())
    }

    fn delete(&mut self, run: &mut ArchiveWriter<File>, key: &[u8]) -> Result<()> {
        if self.stored.digests.replace(key, None)? {
            run.write_line(&deletion_line(key))?;
        }
        Ok(())
    }

    async fn put(&mut self, run: &mut ArchiveWriter<File>, key: &[u8], item: Item) -> Result<()> {
        if is_lock(&item) {
            return self.delete(run, key);
        }
        let (line, is_whole) = line_of(&item);
        let line = line.to_string();
        if !self.stored.digests.replace(key, Some(&line))? {
            return Ok(());
        }
        if is_whole {
            return Ok(run.write_line(&line)?);
        }
        // The key can change or disappear while its parts are read.
        let mut exported = None;
        let mut write_line = |line: &Value| {
            match line.get("siblings").and_then(Value::as_array) {
                Some(siblings) => exported = (!siblings.is_empty()).then(|| line.to_string()),
                None => run.write_line(&line.to_string())?,
            }
            Ok(())
        };
        Exporter::new(self.source.session, self.source.quorum, &mut write_line).export_key(item).await?;
        self.stored.digests.replace(key, exported.as_deref())?;
        Ok(run.write_line(&exported.unwrap_or_else(|| deletion_line(key)))?)
    }

    async fn add_run(&mut self, run: ArchiveWriter<File>) -> Result<()> {
        let scratch = self.points.scratch().clone();
        let mut changes = std::mem::take(&mut self.changes);
        self.changes = in_background(move || changes.push(scratch.run_of(run)?, &scratch).map(|()| changes)).await?;
        Ok(())
    }

    /// Copies the keys with several siblings. The stored ones are those that reads return, which depends on `conflicts`.
    async fn copy_siblings(&mut self, prefix: &KeyPrefix) -> Result<()> {
        // The prefixes overlap, so the longer one is their intersection.
        let mut pages = self.reader().pages(Query::default().prefix(prefix.as_bytes().max(self.source.prefix)));
        let mut run = self.points.scratch().writer()?;
        while let Some(items) = pages.next(usize::MAX).await? {
            for item in items.into_iter().filter(|item| item.siblings > 1) {
                let key = item.key_bytes().context("a listing item has no key")?;
                self.put(&mut run, &key, item).await?;
            }
        }
        self.add_run(run).await
    }

    async fn fetch_manifest(&mut self) -> Result<Manifest> {
        let session = self.source.session;
        let response = session.fetch(Request::raw(Method::HEAD, "/admin/credentials")).await?;
        let etag = response.header("etag");
        let manifest = match self.credentials.take() {
            Some((known, credentials)) if Some(known.as_str()) == etag => {
                Manifest::fetch_with(session, credentials).await?
            }
            _ => Manifest::fetch(session).await?,
        };
        self.credentials = etag.map(|etag| (etag.to_owned(), manifest.credentials.clone()));
        Ok(manifest)
    }

    /// Notes the unfinished restores, and returns the cluster time.
    async fn observe_cluster(&mut self) -> Result<WallTime> {
        let (now, _) = self.source.session.measure_time().await?;
        let restores = unfinished(self.source.session).await?;
        self.restoring.extend(restores.into_iter().map(|restore| (restore.prefix, restore.restore_point)));
        Ok(wall_time(now))
    }

    /// Returns [`Header::pinned`] for the next restore point, and reports the restores that have begun.
    fn pins(&self) -> Vec<(KeyPrefix, Timestamp)> {
        let Some(previous) = &self.stored.header else { return Vec::new() };
        let mut pinned = previous.pinned.clone();
        pinned.retain(|(prefix, _)| self.restoring.contains_key(prefix));
        for (prefix, restore_point) in self.restoring.iter().filter(|(prefix, _)| prefix.overlaps(&self.origin.prefix))
        {
            if !pinned.iter().any(|(other, _)| other == prefix) {
                eprintln!(
                    "warning: a restore of the prefix {prefix:?} is unfinished. Until it ends, the last restore point of its keys \
                     is --at {}, which does not expire",
                    previous.ended_at
                );
                pinned.push((prefix.clone(), previous.ended_at));
            }
            if let Some(pin) = restore_point.map(|time| (prefix.clone(), time)).filter(|pin| !pinned.contains(pin)) {
                pinned.push(pin);
            }
        }
        pinned
    }
}

impl<'a> Journal<Source<'a>> for FileJournal<'a> {
    async fn compare_next_keys(&mut self) -> Result<bool> {
        let (mut pages, mut stored) = match self.comparison.take() {
            Some(comparison) => comparison,
            None => self.start_comparison().await?,
        };
        let mut run = self.points.scratch().writer()?;
        for _ in 0..PAGES_PER_RUN {
            let Some(items) = pages.next(usize::MAX).await? else {
                self.delete_unlisted(&mut run, &mut stored, None)?;
                return self.add_run(run).await.map(|()| false);
            };
            for item in items {
                let key = item.key_bytes().context("a listing item has no key")?;
                self.delete_unlisted(&mut run, &mut stored, Some(&key))?;
                self.put(&mut run, &key, item).await?;
            }
        }
        self.comparison = Some((pages, stored));
        self.add_run(run).await.map(|()| true)
    }

    async fn copy_keys(&mut self, keys: &[Vec<u8>], consistency: Consistency) -> Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        let reader = self.reader();
        let read = |keys| async move { (keys, reader.read_batch(keys, consistency).await) };
        let mut batches = stream::iter(keys.chunks(BATCH_KEYS)).map(read).buffered(CONCURRENT_BATCHES);
        let mut run = self.points.scratch().writer()?;
        while let Some((keys, items)) = batches.next().await {
            for (key, item) in keys.iter().zip(items?) {
                match item {
                    Some(item) => self.put(&mut run, key, item).await?,
                    None => self.delete(&mut run, key)?,
                }
            }
        }
        self.add_run(run).await
    }

    async fn begin_restore_point(&mut self) -> Result<()> {
        self.restoring.clear();
        self.started_at = self.observe_cluster().await?;
        Ok(())
    }

    async fn store_restore_point(&mut self, cursor: String) -> Result<()> {
        let mut manifest = self.fetch_manifest().await?;
        manifest.limit_to(Some(OsStr::from_bytes(self.source.prefix)).filter(|prefix| !prefix.is_empty()))?;
        let policies = policies_of(manifest)?;
        for prefix in changed_conflict_policies(&self.stored.policies, &policies)? {
            self.copy_siblings(&prefix).await?;
        }
        let now = self.observe_cluster().await?;
        let previous = self.stored.header.as_ref();
        // Times are rounded up, and keep their order if the clock moves back.
        let ended_at = WallTime(self.stored.last.map_or(now, |last| now.max(last.ended_at)).0 + 1);
        let header = Header {
            origin: self.origin.clone(),
            number: self.stored.last.map_or(1, |last| last.number + 1),
            id: rand::random(),
            previous: previous.map(|previous| previous.id),
            started_at: Timestamp(self.started_at),
            ended_at: Timestamp(ended_at),
            cursor,
            restoring: self.restoring.keys().cloned().collect(),
            pinned: self.pins(),
            policies: json_patch::diff(&self.stored.policies, &policies),
        };
        let points = self.points.clone();
        let changes = std::mem::take(&mut self.changes);
        let (file, header) = in_background(move || Ok((points.write(&header, changes)?, header))).await?;
        // The thread outlasts a cancellation, so it must not publish the file.
        if let Some(previous) = &self.stored.header {
            self.guard.check(previous.file_name())?;
        }
        file.publish(header.file_name().to_string())?;
        self.guard.add(header.file_name())?;
        self.stored.last = Some(header.file_name());
        self.stored.header = Some(header);
        self.stored.policies = policies;
        Ok(())
    }

    fn on_delay(&mut self) {
        eprintln!(
            "warning: a restore point is late, because the last changes could not be read within half of the timeout of transactions"
        );
    }
}
