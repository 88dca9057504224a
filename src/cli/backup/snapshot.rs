//! Copies the strong keys as of one instant, in the way that live migration copies the memory of a virtual machine.
//!
//! Each round copies the keys that changed during the previous one. The copy is consistent if none has changed, or after
//! a round during which the writers were paused. Superseded lines must not reach the backup, so the rounds write to a
//! temporary file.

use super::archive::{ArchiveReader, ArchiveWriter};
use crate::data::entry::key_bytes;
use crate::data::exporter::{Exporter, ReadQuorum};
use crate::data::pages::RangeArgs;
use crate::data::session::Session;
use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_api::{BeginRequest, Begun, ChangedKeys};
use dunlin_client::{Method, Request};
use dunlin_store::SecretKey;
use hyper::header::HeaderName;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, Seek};
use std::path::Path;
use std::time::Duration;

/// Maximum number of times that all strong keys are copied.
const MAX_COPIES: usize = 4;

/// Maximum number of pauses for one copy. A writer that has waited too long aborts a pause.
const MAX_PAUSES: usize = 10;

/// Maximum number of rounds before each pause.
const MAX_ROUNDS: usize = 16;

/// Time between two requests for changes during a round. The nodes keep only their recent changes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

const REMEDY: &str = "try again, or pass --no-snapshot to accept keys from different instants";

/// The keys to back up.
pub(super) struct Source<'a> {
    pub(super) session: &'a Session,
    pub(super) quorum: &'a ReadQuorum,
    pub(super) prefix: &'a [u8],
    /// The disjoint prefixes within `prefix` whose keys must be from one instant.
    pub(super) strong: Vec<&'a [u8]>,
}

/// Collects the strong keys that must be copied again.
struct ChangeFeed<'a> {
    source: &'a Source<'a>,
    cursor: String,
    /// `None` once changes may have been missed.
    changed: Option<BTreeSet<Vec<u8>>>,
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
    pub(super) async fn export(
        &self,
        directory: &Path,
        write_line: &mut dyn FnMut(&Value) -> io::Result<()>,
    ) -> Result<()> {
        if self.strong.is_empty() {
            return self.copy(&[self.prefix], write_line).await;
        }
        let mut prefixes = std::slice::from_ref(&self.prefix);
        for _ in 0..MAX_COPIES {
            // The feed starts first, so that it reports every write that the listing misses.
            let mut feed = ChangeFeed::start(self).await?;
            let mut spool = Spool::new(directory)?;
            let mut route = |line: &Value| {
                if key_bytes(line).is_some_and(|key| self.is_strong(&key)) {
                    spool.write(line)
                } else {
                    write_line(line)
                }
            };
            feed.poll_during(self.copy(prefixes, &mut route)).await?;
            self.catch_up(&mut feed, &mut spool).await?;
            if feed.changed.is_some() {
                return spool.replay(write_line);
            }
            prefixes = &self.strong;
        }
        bail!("changes were missed {MAX_COPIES} times, because of restarts, layout changes or heavy load; {REMEDY}")
    }

    fn is_strong(&self, key: &[u8]) -> bool {
        self.strong.iter().any(|prefix| key.starts_with(prefix))
    }

    async fn copy(&self, prefixes: &[&[u8]], write_line: &mut dyn FnMut(&Value) -> io::Result<()>) -> Result<()> {
        for prefix in prefixes {
            Exporter::new(self.session, self.quorum, write_line).run(&RangeArgs::starting_with(prefix)).await?;
        }
        Ok(())
    }

    async fn copy_again(&self, keys: &[Vec<u8>], spool: &mut Spool) -> Result<()> {
        spool.superseded.extend(keys.iter().map(|key| (key.clone(), spool.lines)));
        Exporter::new(self.session, self.quorum, &mut |line| spool.write(line)).run_on_keys(keys).await
    }

    /// Returns when the spool is consistent, or the feed has missed changes.
    async fn catch_up(&self, feed: &mut ChangeFeed<'_>, spool: &mut Spool) -> Result<()> {
        for _ in 0..MAX_PAUSES {
            let mut previous = usize::MAX;
            for _ in 0..MAX_ROUNDS {
                let keys = feed.take().await?;
                if keys.is_empty() {
                    return Ok(());
                }
                feed.poll_during(self.copy_again(&keys, spool)).await?;
                // Once the difference stops shrinking, further rounds would not shorten the pause.
                if keys.len() >= std::mem::replace(&mut previous, keys.len()) {
                    break;
                }
            }
            if self.pause_during(async { self.copy_again(&feed.take().await?, spool).await }).await? {
                return Ok(());
            }
        }
        bail!("the last changes could not be copied within half of the writers' timeout, {MAX_PAUSES} times; {REMEDY}")
    }

    /// Pauses the writers and runs `work`. Returns whether the pause has lasted until its end.
    async fn pause_during(&self, work: impl Future<Output = Result<()>>) -> Result<bool> {
        let post = |path: &str| self.session.with_timeout(Request::raw(Method::POST, path));
        let exclusive_b64 = Some(STANDARD.encode(self.prefix));
        let begin =
            post("/transactions").json(&BeginRequest { exclusive_b64, pause_writers: true, ..Default::default() });
        let begun = self.session.fetch(begin).await.with_context(|| format!("cannot pause the writers ({REMEDY})"))?;
        let Begun { id, .. } = begun.parse()?;
        let result = work.await;
        let commit = self.session.send(|| post(&format!("/transactions/{id}/commit"))).await;
        // The commit fails if the node of the transaction is lost. Another node can then begin the next pause.
        result.map(|()| commit.is_ok_and(|response| response.status.is_success()))
    }
}

impl<'a> ChangeFeed<'a> {
    async fn start(source: &'a Source<'a>) -> Result<ChangeFeed<'a>> {
        let mut feed = ChangeFeed { source, cursor: String::new(), changed: None };
        feed.poll().await?;
        Ok(ChangeFeed { changed: Some(BTreeSet::new()), ..feed })
    }

    /// Adds the keys of all writes that have been committed by now. Cancel-safe.
    async fn poll(&mut self) -> Result<()> {
        let request = Request::raw(Method::GET, "/admin/changes").query_bytes("prefix", self.source.prefix);
        let request = request.header(HeaderName::from_static("last-event-id"), &self.cursor);
        let ChangedKeys { keys_b64, id } = self.source.session.fetch(request).await?.parse()?;
        self.cursor = id;
        let Some((changed, keys)) = self.changed.as_mut().zip(keys_b64) else {
            self.changed = None;
            return Ok(());
        };
        for key in keys {
            changed.extend(Some(STANDARD.decode(key)?).filter(|key| self.source.is_strong(key)));
        }
        Ok(())
    }

    async fn poll_during(&mut self, work: impl Future<Output = Result<()>>) -> Result<()> {
        let polling = async {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                self.poll().await?;
            }
        };
        tokio::select! {
            result = work => result,
            failure = polling => failure,
        }
    }

    /// Returns the keys that have changed since the last call, or none if changes may have been missed.
    async fn take(&mut self) -> Result<Vec<Vec<u8>>> {
        self.poll().await?;
        Ok(self.changed.iter_mut().flat_map(std::mem::take).collect())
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
