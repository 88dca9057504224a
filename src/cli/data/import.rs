//! `dunlin import`: writes the output of `dunlin export` into a cluster.

use super::entry::{Content, Entry, Line, Part};
use super::export::failed;
use super::kv::{Exit, Output};
use super::parts::{KeyParts, missing_part};
use super::replace::{ReplaceError, Replaced, replace};
use super::session::{ClusterArgs, Session};
use crate::process::escape;
use clap::Args;
use serde::Serialize;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt;
use std::io::{self, BufRead, Write};
use std::sync::Arc;
use tokio::task::JoinSet;

/// The first bytes of a file written by `dunlin backup`.
pub(crate) const BACKUP_MAGIC: [u8; 8] = *b"DUNLINBK";

/// Number of lines imported concurrently: enough to benefit from group commit without starving other clients.
const MAX_CONCURRENT_LINES: usize = 32;

/// Number of problems that are printed individually. Later failures are only counted.
const MAX_REPORTED_PROBLEMS: usize = 1000;

/// Import the output of `dunlin export`, overwriting existing values
///
/// Preserves siblings, content types, metadata, headers and expiry times, whatever the namespace's blind_writes and TTL settings.
/// Repeating an import is safe. Each key that cannot be written is reported.
///
/// Exit status: 0 success, 3 at least one key was not written.
#[derive(Debug, Clone, Args)]
pub(crate) struct ImportArgs {
    /// File to import, or - for standard input
    #[arg(default_value = "-")]
    pub(super) file: OsString,
    /// Print the numbers of written, expired and failed keys as JSON
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

/// Number of lines by outcome.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Summary {
    written: usize,
    expired: usize,
    failed: usize,
    /// Keys with a value that was already incomplete when it was exported.
    #[serde(skip_serializing_if = "is_zero")]
    incomplete: usize,
    /// The error that ended the import before the last line, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    stopped: Option<String>,
}

/// The writes in flight, and the outcomes so far.
struct Importer<'a> {
    /// Each task returns its line number, key and outcome.
    writes: JoinSet<(usize, Vec<u8>, Result<Replaced, ReplaceError>)>,
    keys_in_flight: BTreeSet<Vec<u8>>,
    /// The part lines whose key line has not been read yet, with the number of the first.
    parts: Option<(usize, KeyParts)>,
    summary: Summary,
    problems: usize,
    stderr: &'a mut dyn Write,
}

/// Runs the command. Returns `Err` only if reading the input or writing the output fails.
pub(super) async fn import(args: &ImportArgs, input: &mut dyn BufRead, mut output: Output<'_>) -> io::Result<Exit> {
    if input.fill_buf()?.starts_with(&BACKUP_MAGIC) {
        return failed(&mut output, "the input is a cluster backup, not an export; use `dunlin restore`");
    }
    let session = match args.cluster.session() {
        Ok(session) => Arc::new(session),
        Err(error) => return failed(&mut output, error),
    };
    let summary = import_lines(&session, input.split(b'\n'), output.stderr).await?;
    writeln!(output.stderr, "{summary}")?;
    if args.json {
        writeln!(output.stdout, "{}", serde_json::to_value(&summary)?)?;
    }
    Ok(if summary.is_complete() && summary.incomplete == 0 { Exit::Done } else { Exit::Failed })
}

/// Imports export lines and reports problems to `stderr`. If a key occurs twice, the later line wins.
pub(crate) async fn import_lines(
    session: &Arc<Session>,
    lines: impl Iterator<Item = io::Result<Vec<u8>>>,
    stderr: &mut dyn Write,
) -> io::Result<Summary> {
    let writes = JoinSet::new();
    let keys_in_flight = BTreeSet::new();
    let mut importer =
        Importer { writes, keys_in_flight, parts: None, summary: Summary::default(), problems: 0, stderr };
    for (number, line) in (1..).zip(lines) {
        let line = line?;
        if line.trim_ascii().is_empty() {
            continue;
        }
        match Line::parse(&line) {
            Ok(Line::Entry(entry)) => importer.start(session, number, entry).await?,
            Ok(Line::Part(part)) => importer.add_part(session, number, part).await?,
            Err(error) => {
                importer.summary.failed += 1;
                importer.report(format_args!("line {number}: {error}"))?;
            }
        }
        if importer.summary.stopped.is_some() {
            break;
        }
    }
    importer.take_parts(&[]).await?;
    while !importer.writes.is_empty() {
        importer.finish_one().await?;
    }
    Ok(importer.summary)
}

impl Importer<'_> {
    async fn add_part(&mut self, session: &Session, number: usize, part: Part) -> io::Result<()> {
        let earlier = self.take_parts(&part.key).await?;
        let (first, mut parts) = earlier.unwrap_or_else(|| (number, KeyParts::new(part.key.clone())));
        parts.add(session, part).await;
        self.parts = Some((first, parts));
        Ok(())
    }

    /// Returns the pending parts if they belong to `key`. Those of another key lack their key line, which is a failure.
    async fn take_parts(&mut self, key: &[u8]) -> io::Result<Option<(usize, KeyParts)>> {
        if let Some((number, parts)) = self.parts.take_if(|(_, parts)| parts.key() != key) {
            self.count(number, parts.key(), Err(missing_part()))?;
            parts.discard().await;
        }
        Ok(self.parts.take())
    }

    async fn start(&mut self, session: &Arc<Session>, number: usize, mut entry: Entry) -> io::Result<()> {
        let parts = self.take_parts(&entry.key).await?;
        let mut parts = parts.map_or_else(|| KeyParts::new(entry.key.clone()), |(_, parts)| parts);
        let attached = parts.attach(&mut entry);
        if entry.is_incomplete() {
            self.summary.incomplete += 1;
            let problem = "a value was already incomplete when it was exported, and is left out";
            self.report(format_args!("line {number}: key \"{}\": {problem}", entry.key.escape_ascii()))?;
            entry.siblings.retain(|sibling| !matches!(sibling.content, Content::Incomplete));
            if entry.siblings.is_empty() {
                parts.discard().await;
                return Ok(());
            }
        }
        while self.writes.len() >= MAX_CONCURRENT_LINES || self.keys_in_flight.contains(&entry.key) {
            self.finish_one().await?;
        }
        if self.summary.stopped.is_none() {
            self.keys_in_flight.insert(entry.key.clone());
            let session = Arc::clone(session);
            self.writes.spawn(async move {
                let outcome = async {
                    attached?;
                    replace(&session, &entry).await
                }
                .await;
                if !matches!(outcome, Err(ReplaceError::Cluster(_))) {
                    parts.discard().await;
                }
                (number, entry.key, outcome)
            });
        }
        Ok(())
    }

    async fn finish_one(&mut self) -> io::Result<()> {
        let Some(finished) = self.writes.join_next().await else { return Ok(()) };
        let (number, key, outcome) = finished?;
        self.keys_in_flight.remove(&key);
        self.count(number, &key, outcome)
    }

    fn count(&mut self, number: usize, key: &[u8], outcome: Result<Replaced, ReplaceError>) -> io::Result<()> {
        let problem = match outcome {
            Ok(Replaced::Completely) => {
                self.summary.written += 1;
                return Ok(());
            }
            Ok(Replaced::Expired) => {
                self.summary.expired += 1;
                return Ok(());
            }
            Err(ReplaceError::Cluster(error)) => {
                self.summary.failed += 1;
                self.summary.stopped.get_or_insert(error);
                return Ok(());
            }
            Ok(Replaced::NewestOnly) => {
                self.summary.written += 1;
                "it has siblings, but its namespace returns only the newest".to_owned()
            }
            Err(ReplaceError::Key(error)) => {
                self.summary.failed += 1;
                error
            }
        };
        self.report(format_args!("line {number}: key \"{}\": {problem}", key.escape_ascii()))
    }

    fn report(&mut self, problem: fmt::Arguments<'_>) -> io::Result<()> {
        self.problems += 1;
        let problem = escape::line(problem.to_string());
        match self.problems {
            ..MAX_REPORTED_PROBLEMS => writeln!(self.stderr, "dunlin: {problem}"),
            MAX_REPORTED_PROBLEMS => writeln!(self.stderr, "dunlin: {problem}\ndunlin: further problems are not shown"),
            _ => Ok(()),
        }
    }
}

impl Summary {
    /// Returns whether every line was written, had expired, or had nothing left to write.
    pub(crate) fn is_complete(&self) -> bool {
        self.failed == 0
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { written, expired, failed, incomplete, stopped } = self;
        write!(f, "{written} keys written, {expired} expired, {failed} failed")?;
        if *incomplete > 0 {
            write!(f, ", {incomplete} incomplete")?;
        }
        stopped.iter().try_for_each(|error| write!(f, "; stopped before the end: {error}"))
    }
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}
