//! Compares the keys of a backup with those of a cluster.

use super::source::{LaterKeys, Source};
use crate::backup::archive::ArchiveWriter;
use crate::backup::runs::{Record, RecordKind, Run, Runs, deletion_line};
use crate::data::compare::KeyContents;
use crate::data::entry::{is_lock, line_of};
use crate::data::exporter::{Exporter, KeyReader, ReadQuorum};
use crate::data::pages::Pages;
use crate::data::session::Session;
use anyhow::{Context, Result, bail, ensure};
use dunlin_api::Item;
use dunlin_client::Query;
use dunlin_model::base::{KeyPrefix, shortened_key};
use serde::Serialize;
use serde_json::Value;
use std::fmt;
use std::fs::File;
use std::io;
use std::time::SystemTime;

/// The numbers of keys, by the effect that a restore has on them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(in crate::backup) struct Counts {
    pub(in crate::backup) created: u64,
    pub(in crate::backup) overwritten: u64,
    pub(in crate::backup) deleted: u64,
    pub(in crate::backup) unchanged: u64,
    /// Deleting or overwriting these would give each a second holder.
    pub(in crate::backup) held_locks: u64,
}

/// The differences between a backup and a cluster. Its temporary files have only keys, and no values.
pub(super) struct Plan {
    pub(super) counts: Counts,
    /// The keys of the backup that must not be written.
    pub(super) skipped: Run,
    pub(super) deletes: Run,
}

/// How the keys are compared.
pub(super) struct Comparison<'a> {
    pub(super) source: &'a Source<'a>,
    pub(super) quorum: ReadQuorum,
    /// No key may remain under these prefixes, whose schemas the restore must change.
    pub(super) retyped: &'a [KeyPrefix],
    /// Whether a key that has not changed is left alone, which needs the values in the cluster.
    pub(super) skips_unchanged: bool,
}

struct Planner<'a> {
    session: &'a Session,
    comparison: &'a Comparison<'a>,
    now: SystemTime,
    stored: Runs,
    counts: Counts,
    skipped: ArchiveWriter<File>,
    deletes: ArchiveWriter<File>,
}

impl Comparison<'_> {
    /// Reads and verifies all records, and compares them with the cluster.
    pub(super) async fn plan(&self, session: &Session) -> Result<Plan> {
        let Source { manifest, records, scratch, .. } = self.source;
        let mut planner = Planner {
            session,
            comparison: self,
            now: session.now().await?,
            stored: records()?,
            counts: Counts::default(),
            skipped: scratch.writer()?,
            deletes: scratch.writer()?,
        };
        let query = Query::default().prefix(manifest.key_prefix());
        let mut pages = if self.skips_unchanged {
            KeyReader::new(session, &self.quorum).pages(query)
        } else {
            Pages::new(session, query, &[("r", "quorum"), ("sloppy", "false")])
        };
        while let Some(items) = pages.next(usize::MAX).await? {
            planner.now = session.now().await?;
            for item in items {
                planner.compare_up_to(item).await?;
            }
        }
        while planner.stored.key().is_some() {
            planner.compare_next(None).await?;
        }
        let Planner { counts, skipped, deletes, .. } = planner;
        Ok(Plan { counts, skipped: scratch.run_of(skipped)?, deletes: scratch.run_of(deletes)? })
    }
}

impl Planner<'_> {
    /// Compares the stored keys before a listed `item`, and then that item.
    async fn compare_up_to(&mut self, item: Item) -> Result<()> {
        let key = item.key_bytes().context("a listing item has no key")?;
        while self.stored.key().is_some_and(|stored| stored < key.as_slice()) {
            self.compare_next(None).await?;
        }
        if self.stored.key() == Some(&key) {
            self.compare_next(Some(item)).await
        } else if is_lock(&item) {
            self.keep_lock(&key)
        } else {
            self.add_later_key(&key)
        }
    }

    /// Compares the next stored key with its `current` item in the cluster.
    async fn compare_next(&mut self, current: Option<Item>) -> Result<()> {
        let mut wanted = KeyContents::default();
        let record = loop {
            let record = self.stored.pop()?.context("the backup ends within a value")?;
            wanted.add(record.line.as_bytes(), self.now)?;
            if record.kind != RecordKind::Part {
                break record;
            }
        };
        match current {
            None if wanted.is_empty() => {}
            None => self.counts.created += 1,
            Some(item) if is_lock(&item) => {
                ensure!(
                    wanted.is_empty(),
                    "nothing was changed, because key \"{}\" has data in the backup, but is now a held lock. Stop its \
                     holder, or delete the key, and repeat the command",
                    shortened_key(&record.key)
                );
                self.keep_lock(&record.key)?;
                self.skipped.write_line(&deletion_line(&record.key))?;
            }
            Some(_) if wanted.is_empty() => self.add_later_key(&record.key)?,
            Some(item) => {
                self.check_not_retyped(&record.key)?;
                if self.comparison.skips_unchanged && self.is_unchanged(item, &record, &wanted).await? {
                    self.counts.unchanged += 1;
                    self.skipped.write_line(&deletion_line(&record.key))?;
                } else {
                    self.counts.overwritten += 1;
                }
            }
        }
        Ok(())
    }

    async fn is_unchanged(&self, item: Item, stored: &Record, wanted: &KeyContents) -> Result<bool> {
        // The lines have the modification times, so an untouched large value need not be downloaded.
        let line = line_of(&item).0.to_string();
        if line == stored.line {
            return Ok(true);
        }
        let mut current = KeyContents::default();
        let mut add = |line: &Value| current.add(line.to_string().as_bytes(), self.now).map_err(io::Error::other);
        Exporter::new(self.session, &ReadQuorum::default(), &mut add).export_key(item).await?;
        Ok(current.is_like(wanted))
    }

    fn check_not_retyped(&self, key: &[u8]) -> Result<()> {
        if let Some(prefix) = self.comparison.retyped.iter().find(|prefix| key.starts_with(prefix.as_bytes()))
            && let Some(times) = self.comparison.source.times
        {
            bail!(
                "nothing was changed, because namespace {prefix:?} had another consistency, type or partition key. Delete its \
                 keys with `dunlin delete --prefix`, and repeat the command with --at {}",
                times.restore_point
            );
        }
        Ok(())
    }

    fn keep_lock(&mut self, key: &[u8]) -> Result<()> {
        self.counts.held_locks += 1;
        self.check_not_retyped(key)
    }

    /// Adds a key that has a value only in the cluster.
    fn add_later_key(&mut self, key: &[u8]) -> Result<()> {
        if self.comparison.source.later_keys() == LaterKeys::Delete {
            self.counts.deleted += 1;
            self.deletes.write_line(&deletion_line(key))?;
        }
        Ok(())
    }
}

/// Returns the next of the `records` whose key is not among the `skipped` ones.
pub(super) fn next_write(records: &mut Runs, skipped: &mut Run) -> io::Result<Option<Record>> {
    while let Some(record) = records.pop()? {
        while skipped.key().is_some_and(|key| key < record.key.as_slice()) {
            skipped.pop()?;
        }
        if skipped.key() != Some(&record.key) {
            return Ok(Some(record));
        }
    }
    Ok(None)
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts { created, overwritten, deleted, unchanged, held_locks } = self;
        let written = created + overwritten;
        write!(
            f,
            "{written} keys to write ({overwritten} changed, {created} missing), {deleted} to delete, {unchanged} unchanged"
        )?;
        if *held_locks > 0 {
            write!(f, ", {held_locks} held locks to keep")?;
        }
        Ok(())
    }
}
