//! Drives [`dunlin_core::backup`] over HTTP. Superseded lines must not reach the backup, so the strong keys go to a
//! temporary file first.

use super::archive::{ArchiveReader, ArchiveWriter};
use crate::data::entry::key_bytes;
use crate::data::exporter::{Exporter, ReadQuorum};
use crate::data::session::Session;
use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_api::{BeginRequest, Begun, ChangedKeys, Commits};
use dunlin_client::{Method, Query, Request};
use dunlin_core::backup::{BackupCopy, BackupIo, ChangeReport, ContinuousIo, PauseEnd, SnapshotError, take_snapshot};
use dunlin_core::replication::CommitPause;
use dunlin_model::base::{KeyPrefix, Time};
use dunlin_store::SecretKey;
use hyper::header::HeaderName;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, Seek};
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

const REMEDY: &str = "try again, or pass --no-snapshot to accept keys from different instants";

/// The keys to back up.
pub(crate) struct Source<'a> {
    pub(crate) session: &'a Session,
    pub(crate) quorum: &'a ReadQuorum,
    pub(crate) prefix: &'a [u8],
    /// The disjoint prefixes within `prefix` whose changes are needed. For a snapshot, those of the strong keys.
    pub(crate) followed: Vec<&'a [u8]>,
}

/// Passes the lines of eventual keys to the backup, and those of strong keys to a spool.
struct SpooledCopy<'a> {
    source: &'a Source<'a>,
    directory: &'a Path,
    write_line: &'a mut dyn FnMut(&Value) -> io::Result<()>,
    spool: Spool,
    has_eventual_keys: bool,
}

/// The lines of all rounds, in an unnamed file that is encrypted with a temporary key.
struct Spool {
    archive: ArchiveWriter<File>,
    key: SecretKey,
    lines: u64,
    /// For each key that has changed, the number of lines before its last round.
    superseded: BTreeMap<Vec<u8>, u64>,
}

impl Source<'_> {
    /// Passes the lines of all keys to `write_line`. Creates a temporary file in `directory`.
    pub(crate) async fn export(
        &self,
        directory: &Path,
        write_line: &mut dyn FnMut(&Value) -> io::Result<()>,
    ) -> Result<()> {
        if self.followed.is_empty() {
            return self.copy(&[self.prefix], write_line).await;
        }
        let spool = Spool::new(directory)?;
        let mut copy = SpooledCopy { source: self, directory, write_line, spool, has_eventual_keys: false };
        match take_snapshot(self, &mut copy).await {
            Ok(()) => copy.spool.replay(copy.write_line),
            Err(SnapshotError::Io(error)) => Err(error),
            Err(error) => bail!("{error}; {REMEDY}"),
        }
    }

    fn is_followed(&self, key: &[u8]) -> bool {
        self.followed.iter().any(|prefix| key.starts_with(prefix))
    }

    async fn copy(&self, prefixes: &[&[u8]], write_line: &mut dyn FnMut(&Value) -> io::Result<()>) -> Result<()> {
        for prefix in prefixes {
            Exporter::new(self.session, self.quorum, write_line).run(Query::default().prefix(prefix)).await?;
        }
        Ok(())
    }

    fn post(&self, path: &str) -> Request {
        self.session.with_options(Request::raw(Method::POST, path))
    }
}

impl BackupIo for Source<'_> {
    type Error = anyhow::Error;
    type Cursor = String;
    type Pause = Begun;

    async fn changes(&self, after: Option<&String>) -> Result<ChangeReport<String>> {
        let request = Request::raw(Method::GET, "/admin/changes").query_bytes("prefix", self.prefix);
        let request = request.header(HeaderName::from_static("last-event-id"), after.map_or("", String::as_str));
        let ChangedKeys { keys_b64, id, all_replicas, strong_prefixes_b64 } =
            self.session.fetch(request).await?.parse()?;
        let decode =
            |encoded: Vec<String>| encoded.iter().map(|key| STANDARD.decode(key)).collect::<Result<Vec<_>, _>>();
        let mut keys = keys_b64.map(decode).transpose()?;
        if let Some(keys) = &mut keys {
            keys.retain(|key| self.is_followed(key));
        }
        let strong_prefixes = decode(strong_prefixes_b64)?.into_iter().map(KeyPrefix::new).collect();
        Ok(ChangeReport { keys, cursor: id, has_all_logs: all_replicas, strong_prefixes })
    }

    async fn pause_writers(&self) -> Result<Begun> {
        let exclusive_b64 = Some(STANDARD.encode(self.prefix));
        let begin =
            self.post("/transactions").json(&BeginRequest { exclusive_b64, pause_writers: true, ..Default::default() });
        let begun = self.session.fetch(begin).await.with_context(|| format!("cannot pause the writers ({REMEDY})"))?;
        Ok(begun.parse()?)
    }

    async fn resume_writers(&self, Begun { id, .. }: Begun) -> PauseEnd {
        match self.session.send(|| self.post(&format!("/transactions/{id}/commit"))).await {
            Ok(response) if response.status.is_success() => PauseEnd::Committed,
            // The commit also fails if the node of the transaction is lost. Another node can then begin the next pause.
            _ => PauseEnd::Interrupted,
        }
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

impl ContinuousIo for Source<'_> {
    fn now(&self) -> Time {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        Time::default() + START.elapsed()
    }

    async fn count_commits(&self) -> Result<Option<u64>> {
        let Commits { id } = self.session.fetch(Request::raw(Method::GET, "/admin/commits")).await?.parse()?;
        Ok(id.map(|id| id.parse()).transpose()?)
    }

    async fn pause_commits(&self, pause: CommitPause) -> Result<()> {
        let method = if pause == CommitPause::Start { Method::PUT } else { Method::DELETE };
        self.session.fetch(Request::raw(method, "/admin/commits/pause").read_only()).await.map(drop)
    }
}

impl BackupCopy<anyhow::Error> for SpooledCopy<'_> {
    async fn copy_all(&mut self) -> Result<()> {
        let source = self.source;
        if self.has_eventual_keys {
            self.spool = Spool::new(self.directory)?;
            return source.copy(&source.followed, &mut |line| self.spool.write(line)).await;
        }
        let mut route = |line: &Value| {
            if key_bytes(line).is_some_and(|key| source.is_followed(&key)) {
                self.spool.write(line)
            } else {
                (self.write_line)(line)
            }
        };
        source.copy(&[source.prefix], &mut route).await?;
        self.has_eventual_keys = true;
        Ok(())
    }

    async fn copy_keys(&mut self, keys: &[Vec<u8>]) -> Result<()> {
        let spool = &mut self.spool;
        spool.superseded.extend(keys.iter().map(|key| (key.clone(), spool.lines)));
        Exporter::new(self.source.session, self.source.quorum, &mut |line| spool.write(line)).run_on_keys(keys).await
    }
}

impl Spool {
    fn new(directory: &Path) -> io::Result<Spool> {
        let key = SecretKey::new(rand::random());
        let archive = ArchiveWriter::new(tempfile::tempfile_in(directory)?, Some(&key), None)?;
        Ok(Spool { archive, key, lines: 0, superseded: BTreeMap::new() })
    }

    fn write(&mut self, line: &Value) -> io::Result<()> {
        self.lines += 1;
        self.archive.write_line(&line.to_string())
    }

    /// Passes on the lines from the last round of each key. A deleted key has none.
    fn replay(self, write_line: &mut dyn FnMut(&Value) -> io::Result<()>) -> Result<()> {
        let mut file = self.archive.finish()?;
        file.rewind()?;
        for (number, line) in (0..).zip(ArchiveReader::new(file, &[self.key])?.split(b'\n')) {
            let line = serde_json::from_slice(&line?)?;
            if key_bytes(&line).and_then(|key| self.superseded.get(&key)).is_none_or(|before| number >= *before) {
                write_line(&line)?;
            }
        }
        Ok(())
    }
}
