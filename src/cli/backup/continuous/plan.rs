//! The writes and deletes that make the keys of a cluster equal to those of a restore point.

use super::runs::{Record, RecordKind, Run, Runs, Scratch, deletion_line};
use crate::backup::archive::{ArchiveReader, ArchiveWriter};
use crate::backup::restore_time::wall_time;
use crate::data::compare::KeyContents;
use crate::data::entry::line_of;
use crate::data::exporter::{Exporter, KeyReader, ReadQuorum};
use crate::data::pages::RangeArgs;
use crate::data::session::Session;
use anyhow::{Context, Result, bail};
use dunlin_api::Item;
use dunlin_model::base::KeyPrefix;
use serde::Serialize;
use serde_json::Value;
use std::fmt;
use std::fs::File;
use std::io::{self, BufRead};
use std::time::{Duration, SystemTime};

/// A key that expires later is not taken for a lock, so a key that only resembles one is soon gone. This is five minutes
/// and a margin for the error of the cluster time.
const MAX_LOCK_TTL: Duration = Duration::from_secs(305);

/// The value of a lock is this many hexadecimal digits.
const LOCK_HOLDER_DIGITS: usize = 32;

/// The numbers of keys, by the effect that a restore has on them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(super) struct Counts {
    pub(super) created: u64,
    pub(super) overwritten: u64,
    pub(super) deleted: u64,
    pub(super) unchanged: u64,
    /// Deleting or overwriting these would give each a second holder.
    pub(super) held_locks: u64,
}

pub(super) struct Plan {
    pub(super) counts: Counts,
    /// The lines to import.
    pub(super) writes: ArchiveReader<File>,
    pub(super) deletes: Run,
}

struct Planner<'a> {
    session: &'a Session,
    scratch: &'a Scratch,
    retyped: &'a [KeyPrefix],
    now: SystemTime,
    stored: Runs,
    counts: Counts,
    writes: ArchiveWriter<File>,
    deletes: ArchiveWriter<File>,
}

/// Compares the `stored` records with the cluster's keys under `prefix`. This reads and verifies all records.
///
/// Fails if a key would remain under one of the `retyped` prefixes, whose schemas the restore must change.
pub(super) async fn plan(
    session: &Session,
    prefix: &[u8],
    retyped: &[KeyPrefix],
    stored: Runs,
    scratch: &Scratch,
) -> Result<Plan> {
    let mut planner = Planner {
        session,
        scratch,
        retyped,
        now: session.now().await?,
        stored,
        counts: Counts::default(),
        writes: scratch.writer()?,
        deletes: scratch.writer()?,
    };
    let quorum = ReadQuorum::default();
    let mut pages = KeyReader::new(session, &quorum).pages(&RangeArgs::starting_with(prefix));
    while let Some(items) = pages.next(usize::MAX).await? {
        planner.now = session.now().await?;
        for item in items {
            let key = item.key_bytes().context("a listing item has no key")?;
            while planner.stored.key().is_some_and(|stored| stored < key.as_slice()) {
                planner.compare_next(None).await?;
            }
            if planner.stored.key() == Some(&key) {
                planner.compare_next(Some(item)).await?;
            } else if is_held_lock(&item, planner.now) {
                planner.keep_lock(&key);
            } else {
                planner.delete(&key)?;
            }
        }
    }
    while planner.stored.key().is_some() {
        planner.compare_next(None).await?;
    }
    Ok(Plan {
        counts: planner.counts,
        writes: scratch.read_back(planner.writes)?,
        deletes: scratch.run_of(planner.deletes)?,
    })
}

impl Planner<'_> {
    /// Compares the next stored key with its `current` item in the cluster.
    async fn compare_next(&mut self, current: Option<Item>) -> Result<()> {
        let mut wanted = KeyContents::default();
        let mut parts = None;
        let record = loop {
            let record = self.stored.pop()?.context("the backup ends within a value")?;
            wanted.add(record.line.as_bytes(), self.now)?;
            if record.kind != RecordKind::Part {
                break record;
            }
            let writer = parts.take().map_or_else(|| self.scratch.writer(), Ok)?;
            parts.insert(writer).write_line(&record.line)?;
        };
        match current {
            None if wanted.is_empty() => return Ok(()),
            None => self.counts.created += 1,
            Some(item) if is_held_lock(&item, self.now) && wanted.expires_by(self.now + MAX_LOCK_TTL) => {
                self.keep_lock(&record.key);
                return Ok(());
            }
            Some(_) if wanted.is_empty() => return self.delete(&record.key),
            Some(item) => {
                if let Some(prefix) = self.retyped.iter().find(|prefix| record.key.starts_with(prefix.as_bytes())) {
                    bail!(
                        "nothing was changed, because namespace {prefix:?} had another consistency, type or partition key. \
                         Delete its keys with `dunlin delete --prefix`, and repeat the command with the --at shown above"
                    );
                }
                if self.is_unchanged(item, &record, &wanted).await? {
                    self.counts.unchanged += 1;
                    return Ok(());
                }
                self.counts.overwritten += 1;
            }
        }
        if let Some(parts) = parts {
            for line in self.scratch.read_back(parts)?.lines() {
                self.writes.write_line(&line?)?;
            }
        }
        Ok(self.writes.write_line(&record.line)?)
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

    fn keep_lock(&mut self, key: &[u8]) {
        self.counts.held_locks += 1;
        eprintln!("keeping \"{}\", which looks like a held lock", key.escape_ascii());
    }

    fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.counts.deleted += 1;
        Ok(self.deletes.write_line(&deletion_line(key))?)
    }
}

/// The nodes do not know which keys are locks, so this recognizes the values that the clients write.
fn is_held_lock(item: &Item, now: SystemTime) -> bool {
    let value = item.value.as_deref().unwrap_or_default();
    item.revision.is_some()
        && item.expires_at.is_some_and(|time| time.0 <= wall_time(now + MAX_LOCK_TTL))
        && value.len() == LOCK_HOLDER_DIGITS
        && value.bytes().all(|byte| byte.is_ascii_hexdigit())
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
