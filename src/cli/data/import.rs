//! `dunlin import`: writes JSON, CSV, a directory or an export into a cluster.

use super::batch::{Batch, MAX_CONCURRENT_BATCHES, WriteKind, WriteKinds};
use super::entry::{Content, Entry, Line, Part, line_of, parse_json};
use super::input::open::InputArgs;
use super::input::record::{Location, NewValue, Record, Records};
use super::kv::{Exit, Output};
use super::namespaces::{Imported, NAMESPACES_FIELD};
use super::parts::{KeyParts, missing_part};
use super::replace::{ReplaceError, Replaced, replace};
use super::session::{ClusterArgs, Session};
use crate::process::escape;
use clap::Args;
use dunlin_model::base::limits::MAX_SIBLING_BYTES;
use dunlin_model::base::shortened_key;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Write};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Number of records that wait between the reading thread and the writes.
const MAX_QUEUED_RECORDS: usize = 1024;

/// A larger record, or an open file, waits until the queue is empty.
const MAX_SMALL_RECORD_BYTES: u64 = 16 << 10;

/// How long a batch that is not full waits for more input.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// How long the settings of the namespaces are used before they are read again.
const MAX_SETTINGS_AGE: Duration = Duration::from_secs(1);

/// Number of problems that are printed individually. Later failures are only counted.
const MAX_REPORTED_PROBLEMS: usize = 1000;

const LISTED_WITHOUT_VALUE: &str =
    "the line is from a listing that lacks its value; use `dunlin export`, or --values for values up to 1 MiB";

/// Import JSON, CSV, a directory or an export, overwriting existing values
///
/// Without --key, each line is like {"key": "a", "value": "b"}, where the value can be any JSON. Optional fields are
/// content_type, ttl, metadata and headers. Lines from `dunlin export` or `list --json --values` also keep their
/// siblings and expiry times. The input can also be a JSON array, indented, or compressed with gzip.
///
/// The namespaces of an export are created, which needs the admin role. If that would replace a setting or affect
/// existing keys, nothing is imported.
///
/// With --key 'user/{id}', each JSON object or CSV row is stored as a JSON object. CSV needs a header row. So does a
/// table in the text format of PostgreSQL or MySQL, for which you pass --quotes text, and the CSV of MySQL, for which you
/// pass --quotes mysql. An empty field without quotes is null.
///
/// The files of a directory are stored under their relative paths, with content types from their names.
///
/// Repeating an import is safe. A bad line is reported with its number, and the other lines are written.
///
/// Exit status: 0 success, 3 at least one key was not written.
#[derive(Debug, Clone, Args)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    input: InputArgs,
    /// Import the keys of an export under the settings of this cluster, and not those of the export
    #[arg(long)]
    ignore_namespaces: bool,
    /// Print the numbers of written, expired and failed keys as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Number of records by outcome.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Summary {
    written: usize,
    expired: usize,
    failed: usize,
    /// The failed keys that cannot hold their values, so that a retry would fail too.
    #[serde(skip)]
    unfit: usize,
    /// Keys with a value that was already incomplete when it was exported.
    #[serde(skip_serializing_if = "is_zero")]
    incomplete: usize,
    /// Symbolic links and special files that were not imported.
    #[serde(skip_serializing_if = "is_zero")]
    skipped: usize,
    /// The error that ended the import before the last line, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    stopped: Option<String>,
}

struct FinishedWrite {
    location: Location,
    key: Vec<u8>,
    outcome: Result<Replaced, ReplaceError>,
}

/// The writes in flight, and the outcomes so far.
struct Importer<'a> {
    /// The session for the current key: `ordinary` or `restoring`.
    session: Arc<Session>,
    ordinary: Arc<Session>,
    restoring: Arc<Session>,
    /// Each task writes a batch, or one key that no batch takes.
    writes: JoinSet<Vec<FinishedWrite>>,
    /// The batch that is being filled, and where each of its keys comes from.
    batch: (Batch, Vec<Location>),
    write_kinds: Option<(WriteKinds, Instant)>,
    /// The keys of `writes`. No two tasks write the same key.
    keys_in_flight: BTreeSet<Vec<u8>>,
    /// The part lines whose key line has not been read yet, with the location of the first.
    parts: Option<(Location, KeyParts)>,
    ignores_namespaces: bool,
    namespaces: Imported,
    /// The earliest record that failed because the cluster took no more writes.
    stopped_at: Option<Location>,
    summary: Summary,
    problems: usize,
    stderr: &'a mut dyn Write,
}

/// Runs the command. Returns `Err` if the import cannot start, or if writing the output fails.
pub(super) async fn import(args: &ImportArgs, output: Output<'_>) -> io::Result<Exit> {
    let records = args.input.open().map_err(io::Error::other)?;
    let session = Arc::new(args.cluster.session().map_err(io::Error::other)?);
    let mut importer =
        Importer { ignores_namespaces: args.ignore_namespaces, ..Importer::new(&session, output.stderr)? };
    importer.add_all(records).await?;
    importer.finish().await?;
    let Importer { summary, stopped_at, .. } = importer;
    if let Some(location) = stopped_at {
        writeln!(output.stderr, "dunlin: the import stopped at {}", escape::line(location.to_string()))?;
    }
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
    let mut importer = Importer::new(session, stderr)?;
    for (number, line) in (1..).zip(lines) {
        let line = line?;
        if line.trim_ascii().is_empty() {
            continue;
        }
        importer.add_exported(Location::Line(number), &line).await?;
        if importer.summary.stopped.is_some() {
            break;
        }
    }
    importer.finish().await?;
    Ok(importer.summary)
}

impl<'a> Importer<'a> {
    fn new(session: &Arc<Session>, stderr: &'a mut dyn Write) -> io::Result<Self> {
        Ok(Importer {
            session: Arc::clone(session),
            ordinary: Arc::clone(session),
            restoring: Arc::new(session.restoring().map_err(io::Error::other)?),
            writes: JoinSet::new(),
            batch: Default::default(),
            write_kinds: None,
            keys_in_flight: BTreeSet::new(),
            parts: None,
            ignores_namespaces: false,
            namespaces: Imported::default(),
            stopped_at: None,
            summary: Summary::default(),
            problems: 0,
            stderr,
        })
    }

    /// Reads `records` on another thread, so that a slow pipe does not stall the requests in flight.
    async fn add_all(&mut self, records: Records<'static>) -> io::Result<()> {
        let (sender, mut receiver) = mpsc::channel(MAX_QUEUED_RECORDS);
        let runtime = Handle::current();
        let reader = thread::Builder::new().spawn(move || -> io::Result<()> {
            for record in records {
                let record = record?;
                if !is_small(&record) {
                    drop(runtime.block_on(sender.reserve_many(MAX_QUEUED_RECORDS)));
                }
                if sender.blocking_send(record).is_err() {
                    break;
                }
            }
            Ok(())
        })?;
        loop {
            tokio::select! {
                biased;
                Some(finished) = self.writes.join_next() => self.on_finished(finished?)?,
                received = receiver.recv() => match received {
                    Some((location, record)) => self.add(location, record).await?,
                    None => break,
                },
                () = async { tokio::time::sleep(BATCH_DELAY).await }, if !self.batch.1.is_empty() => self.send_batch().await?,
            }
            if self.summary.stopped.is_some() {
                // The thread may be waiting for input, so it ends with the process.
                return Ok(());
            }
        }
        if let Err(error) = reader.join().unwrap_or_else(|_| Err(io::Error::other("the reading thread panicked"))) {
            self.summary.failed += 1;
            self.summary.stopped = Some(error.to_string());
        }
        Ok(())
    }

    async fn add(&mut self, location: Location, record: Record) -> io::Result<()> {
        match record {
            Record::Exported(line) => self.add_exported(location, &line).await,
            Record::Listed(item) => match line_of(&item) {
                (line, true) => self.add_exported(location, line.to_string().as_bytes()).await,
                (_, false) => self.reject(&location, &LISTED_WITHOUT_VALUE),
            },
            Record::New(value) => self.add_value(location, value).await,
            Record::Skipped(reason) => {
                self.summary.skipped += 1;
                // These do not count as problems, so that many links cannot hide a failure.
                writeln!(self.stderr, "dunlin: {}: skipped, because {reason}", escape::line(location.to_string()))
            }
            Record::Note(note) => writeln!(self.stderr, "note: {}", escape::line(note)),
            Record::Invalid(error) => self.reject(&location, &error),
        }
    }

    async fn add_exported(&mut self, location: Location, line: &[u8]) -> io::Result<()> {
        let mut line = match parse_json(line) {
            Ok(line) => line,
            Err(error) => return self.reject(&location, &error),
        };
        if let Some(exported) = line.get_mut(NAMESPACES_FIELD).map(Value::take)
            && !self.ignores_namespaces
            && !self.namespaces.has(&exported)
        {
            // The earlier keys must be written under the earlier settings.
            self.finish_writes().await?;
            self.write_kinds = None;
            if let Err(error) = self.namespaces.apply(&self.ordinary, exported).await {
                self.summary.failed += 1;
                self.summary.stopped = Some(escape::line(format!(
                    "cannot apply the namespaces of the export: {error}. Let an admin set them, or pass --ignore-namespaces to \
                     import the keys under the settings of this cluster"
                )));
                return Ok(());
            }
        }
        let line = match Line::from_json(line) {
            Ok(line) => line,
            Err(error) => return self.reject(&location, &error),
        };
        let session = if self.namespaces.has_fitted(line.key()) { &self.restoring } else { &self.ordinary };
        self.continue_with(Arc::clone(session)).await?;
        match line {
            Line::Part(part) => self.add_part(location, part).await,
            Line::Entry(entry) => {
                let parts = match self.take_parts(&entry.key).await? {
                    Some((_, parts)) => parts,
                    None => KeyParts::new(entry.key.clone()),
                };
                self.start(location, entry, parts).await
            }
        }
    }

    async fn continue_with(&mut self, session: Arc<Session>) -> io::Result<()> {
        if !Arc::ptr_eq(&self.session, &session) {
            self.send_batch().await?;
            self.session = session;
        }
        Ok(())
    }

    async fn add_value(&mut self, location: Location, value: NewValue) -> io::Result<()> {
        self.continue_with(Arc::clone(&self.ordinary)).await?;
        let mut parts = KeyParts::new(value.key.clone());
        match parts.add_value(&self.session, value).await {
            Ok(entry) => self.start(location, entry, parts).await,
            Err(error) => {
                self.count(location, parts.key(), Err(error))?;
                // An open upload would count towards the quota until it expires.
                parts.discard().await;
                Ok(())
            }
        }
    }

    async fn add_part(&mut self, location: Location, part: Part) -> io::Result<()> {
        let earlier = self.take_parts(&part.key).await?;
        let (first, mut parts) = earlier.unwrap_or_else(|| (location, KeyParts::new(part.key.clone())));
        parts.add(&self.session, part).await;
        self.parts = Some((first, parts));
        Ok(())
    }

    /// Returns the pending parts if they belong to `key`. Those of another key lack their key line, which is a failure.
    async fn take_parts(&mut self, key: &[u8]) -> io::Result<Option<(Location, KeyParts)>> {
        if let Some((location, parts)) = self.parts.take_if(|(_, parts)| parts.key() != key) {
            self.count(location, parts.key(), Err(missing_part()))?;
            parts.discard().await;
        }
        Ok(self.parts.take())
    }

    async fn start(&mut self, location: Location, mut entry: Entry, mut parts: KeyParts) -> io::Result<()> {
        let attached = parts.attach(&mut entry);
        if entry.is_incomplete() {
            self.summary.incomplete += 1;
            let problem = "a value was already incomplete when it was exported, and is left out";
            self.report(format_args!("{location}: key \"{}\": {problem}", shortened_key(&entry.key)))?;
            entry.siblings.retain(|sibling| !matches!(sibling.content, Content::Incomplete));
            if entry.siblings.is_empty() {
                parts.discard().await;
                return Ok(());
            }
        }
        let is_batched = attached.is_ok() && parts.is_empty() && Batch::takes(&entry);
        // No export has such a line, and the writes in flight could hold a gigabyte of them.
        if entry.inline_bytes() > MAX_SIBLING_BYTES {
            self.finish_writes().await?;
        }
        if !is_batched && self.batch.0.contains(&entry.key) {
            self.send_batch().await?;
        }
        while !is_batched
            && self.summary.stopped.is_none()
            && (self.keys_in_flight.contains(&entry.key) || self.writes.len() >= MAX_CONCURRENT_BATCHES)
        {
            self.finish_one().await?;
        }
        if self.summary.stopped.is_some() {
            parts.discard().await;
            return Ok(());
        }
        if is_batched {
            return self.add_to_batch(location, entry).await;
        }
        self.keys_in_flight.insert(entry.key.clone());
        let session = Arc::clone(&self.session);
        self.writes.spawn(async move {
            let outcome = async {
                attached?;
                replace(&session, &entry).await
            }
            .await;
            if !matches!(outcome, Err(ReplaceError::Cluster(_))) {
                parts.discard().await;
            }
            vec![FinishedWrite { location, key: entry.key, outcome }]
        });
        Ok(())
    }

    async fn add_to_batch(&mut self, location: Location, entry: Entry) -> io::Result<()> {
        match self.write_kind(&entry.key).await {
            Ok(kind) => {
                self.batch.0.push(entry, kind);
                self.batch.1.push(location);
            }
            Err(error) => self.count(location, &entry.key, Err(ReplaceError::Cluster(error.to_string())))?,
        }
        if self.batch.0.is_full() { self.send_batch().await } else { Ok(()) }
    }

    async fn write_kind(&mut self, key: &[u8]) -> anyhow::Result<WriteKind> {
        if let Some((kinds, read_at)) = &self.write_kinds
            && read_at.elapsed() < MAX_SETTINGS_AGE
        {
            return Ok(kinds.of(key));
        }
        let kinds = WriteKinds::fetch(&self.session).await?;
        Ok(self.write_kinds.insert((kinds, Instant::now())).0.of(key))
    }

    /// Starts the write of the batch, unless the import has stopped.
    async fn send_batch(&mut self) -> io::Result<()> {
        let (batch, sources) = std::mem::take(&mut self.batch);
        let Some(first) = sources.first() else { return Ok(()) };
        while self.writes.len() >= MAX_CONCURRENT_BATCHES || batch.keys().any(|key| self.keys_in_flight.contains(key)) {
            self.finish_one().await?;
        }
        if self.stopped_at.is_some() {
            self.stopped_at = self.stopped_at.take().min(Some(first.clone()));
            return Ok(());
        }
        self.keys_in_flight.extend(batch.keys().cloned());
        let session = Arc::clone(&self.session);
        self.writes.spawn(async move {
            let outcomes = batch.write(&session).await.into_iter().zip(sources);
            outcomes.map(|((key, outcome), location)| FinishedWrite { location, key, outcome }).collect()
        });
        Ok(())
    }

    /// Reports any parts that lack their key, and writes the remaining records.
    async fn finish(&mut self) -> io::Result<()> {
        self.take_parts(&[]).await?;
        self.finish_writes().await
    }

    async fn finish_writes(&mut self) -> io::Result<()> {
        self.send_batch().await?;
        while !self.writes.is_empty() {
            self.finish_one().await?;
        }
        Ok(())
    }

    async fn finish_one(&mut self) -> io::Result<()> {
        let Some(finished) = self.writes.join_next().await else { return Ok(()) };
        self.on_finished(finished?)
    }

    fn on_finished(&mut self, finished: Vec<FinishedWrite>) -> io::Result<()> {
        for FinishedWrite { location, key, outcome } in finished {
            self.keys_in_flight.remove(&key);
            self.count(location, &key, outcome)?;
        }
        Ok(())
    }

    fn count(&mut self, location: Location, key: &[u8], outcome: Result<Replaced, ReplaceError>) -> io::Result<()> {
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
                if self.stopped_at.as_ref().is_none_or(|earliest| location < *earliest) {
                    self.stopped_at = Some(location);
                }
                return Ok(());
            }
            Ok(Replaced::NewestOnly) => {
                self.summary.written += 1;
                "it has siblings, but its namespace returns only the newest".to_owned()
            }
            Err(ReplaceError::Unfit(error)) => {
                self.summary.failed += 1;
                self.summary.unfit += 1;
                error
            }
            Err(ReplaceError::Key(error)) => {
                self.summary.failed += 1;
                error
            }
        };
        self.report(format_args!("{location}: key \"{}\": {problem}", shortened_key(key)))
    }

    fn reject(&mut self, location: &Location, error: &dyn fmt::Display) -> io::Result<()> {
        self.summary.failed += 1;
        self.report(format_args!("{location}: {error}"))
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

    /// Returns whether a key has failed that could succeed in a retry.
    pub(crate) fn has_retryable_failures(&self) -> bool {
        self.failed > self.unfit
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { written, expired, failed, incomplete, skipped, stopped, .. } = self;
        write!(f, "{written} keys written, {expired} expired, {failed} failed")?;
        if *incomplete > 0 {
            write!(f, ", {incomplete} incomplete")?;
        }
        if *skipped > 0 {
            write!(f, ", {skipped} skipped")?;
        }
        stopped.iter().try_for_each(|error| write!(f, "; stopped before the end: {error}"))
    }
}

fn is_small(record: &(Location, Record)) -> bool {
    match record {
        (Location::File(_), _) => false,
        (_, Record::Exported(line)) => line.len() as u64 <= MAX_SMALL_RECORD_BYTES,
        (_, Record::New(value)) => value.size <= MAX_SMALL_RECORD_BYTES,
        (_, Record::Listed(item)) => item.siblings == 1 && item.size <= MAX_SMALL_RECORD_BYTES,
        (_, Record::Skipped(_) | Record::Note(_)) => true,
        // An error can quote its record.
        (_, Record::Invalid(_)) => false,
    }
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}
