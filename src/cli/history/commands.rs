//! The arguments and the output of both commands.

use super::cursor_file::{CursorFile, is_stdout_piped};
use super::worker::{Input, Worker};
use crate::backup::restore_time::RestoreTime;
use crate::process::block_on::block_on;
use crate::process::escape;
use crate::process::exit::usage;
use crate::process::shutdown::Signals;
use crate::process::stdout::print_or_break;
use crate::process::terminal::bytes_field;
use crate::remote::connection::ConnectionArgs;
use anyhow::{Result, anyhow, bail};
use dunlin_client::{Change, ChangeKind, ChangeQuery, ChangesError, HistoryShard, RequestError, Since};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The maximum `limit` of a request.
const PAGE_CHANGES: usize = 1_000;

/// Print every change of the keys with a prefix, as JSON lines
///
/// The prefix must be within a namespace with a history: see `dunlin namespace set --history`. The output starts at the
/// oldest change that is retained. If its node fails, the command continues at another one.
///
/// The command fails if changes after the cursor or after --since have expired. It never skips them.
#[derive(clap::Args)]
pub(crate) struct ChangesCommand {
    /// Print the changes of the keys with this prefix
    prefix: OsString,
    /// Wait for further changes until the command is interrupted
    #[arg(long)]
    follow: bool,
    /// Continue at the cursor in this file, if it has one, and store the new cursor after each page. Needs --exec, or output
    /// to a file or terminal. Only one command can use the file at a time
    #[arg(long, value_name = "FILE")]
    cursor_file: Option<PathBuf>,
    /// Run this shell command for each page of changes, with the page as its input. Stop before the page unless every part
    /// of its pipe exits with 0. With --cursor-file, its first part must also read the whole page
    #[arg(long, value_name = "COMMAND")]
    exec: Option<Worker>,
    /// Without a cursor, start at this time: now, '10m ago' or 2027-01-03T14:05:00Z
    #[arg(long, value_name = "TIME")]
    since: Option<RestoreTime>,
    /// Print only part I of N, from 0/N on. Together the shards have each change once. Each needs its own --cursor-file
    #[arg(long, value_name = "I/N")]
    shard: Option<HistoryShard>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Show who has changed a key, when, and to what
///
/// The key must be in a namespace with a history: see `dunlin namespace set --history`. Prints one line per change,
/// oldest first, with tabs between the time, the kind, the revision, the caller and the value.
#[derive(clap::Args)]
pub(crate) struct HistoryCommand {
    /// The key
    key: OsString,
    /// Print each change as a JSON object, as `dunlin changes` does
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl ChangesCommand {
    pub(crate) fn run(self) -> Result<()> {
        if self.cursor_file.is_some() && self.exec.is_none() && is_stdout_piped()? {
            return Err(usage(
                "--cursor-file cannot be used with a pipe, because the cursor would move even if the next program fails; \
                 pass that program as --exec 'COMMAND', or redirect the output to a file",
            ));
        }
        // A signal is noticed only between pages, so that the next run does not repeat a page.
        let until_interrupted = async {
            let mut signals = Signals::new().map_err(|error| anyhow!("cannot install signal handlers: {error}"))?;
            tokio::select! {
                result = self.deliver_pages() => result,
                () = signals.next() => if self.follow { Ok(()) } else { Err(anyhow!("interrupted")) },
            }
        };
        block_on(until_interrupted)?
    }

    async fn deliver_pages(&self) -> Result<()> {
        let mut file = self.cursor_file.as_deref().map(CursorFile::open).transpose()?;
        let cursor = file.as_ref().map_or("", CursorFile::cursor).to_owned();
        let mut changes = self.connection.connect().await?.changes(self.query(&cursor));
        while let Some(page) = changes.next_page().await.map_err(|error| self.explain(error))? {
            let lines = page.changes.iter().map(json_line).collect::<Result<String>>()?;
            if let Some(worker) = &self.exec {
                let _shared = file.as_ref().map(CursorFile::inheritable_lock).transpose()?;
                // Without a cursor file nothing is lost, as in a pipe to `head`.
                if !lines.is_empty() && worker.handle(&lines)? == Input::Unread && file.is_some() {
                    bail!("the command of --exec did not read all of its input, so the cursor stays before its page");
                }
            } else if print_or_break(&lines)?.is_break() {
                break;
            }
            if let Some(file) = &mut file {
                file.store(page.next)?;
            }
        }
        Ok(())
    }

    fn query(&self, cursor: &str) -> ChangeQuery {
        let mut query = ChangeQuery::prefix(self.prefix.as_bytes()).resume(cursor).page_size(PAGE_CHANGES);
        if let Some(shard) = self.shard {
            query = query.shard(shard);
        }
        let query = match self.since {
            None => query,
            Some(RestoreTime::Ago(Duration::ZERO)) => query.since(Since::Now),
            Some(RestoreTime::Ago(age)) => {
                query.since(Since::Time(SystemTime::now().checked_sub(age).unwrap_or(UNIX_EPOCH)))
            }
            Some(RestoreTime::At(time)) => query.since(Since::Time(time)),
        };
        if self.follow { query.follow() } else { query }
    }

    fn explain(&self, error: ChangesError) -> anyhow::Error {
        if !matches!(error, ChangesError::Gone(_)) {
            return failure(error);
        }
        let mut remedy = String::from("run the command again");
        if let Some(path) = &self.cursor_file {
            remedy = format!("remove {} and {remedy}", path.display());
        }
        if self.since.is_some() {
            remedy.push_str(" without --since");
        }
        anyhow!("{}; to accept the gap and start at the oldest change, {remedy}", failure(error))
    }
}

impl HistoryCommand {
    pub(crate) fn run(self) -> Result<()> {
        block_on(self.print_pages())?
    }

    async fn print_pages(&self) -> Result<()> {
        let query = ChangeQuery::key(self.key.as_bytes()).page_size(PAGE_CHANGES);
        let mut changes = self.connection.connect().await?.changes(query);
        let mut is_empty = true;
        while let Some(page) = changes.next_page().await.map_err(failure)? {
            is_empty &= page.changes.is_empty();
            let line = if self.json { json_line } else { text_line };
            if print_or_break(&page.changes.iter().map(line).collect::<Result<String>>()?)?.is_break() {
                break;
            }
        }
        if is_empty {
            eprintln!("the history has no changes of this key");
        }
        Ok(())
    }
}

fn failure(error: ChangesError) -> anyhow::Error {
    let reason = match error {
        ChangesError::Request(RequestError::Unavailable(reason) | RequestError::OutcomeUnknown(reason)) => reason,
        ChangesError::Request(RequestError::Refused(problem)) | ChangesError::Gone(problem) => problem.to_string(),
    };
    anyhow!("cannot read the history: {}", escape::line(reason))
}

fn json_line(change: &Change) -> Result<String> {
    Ok(serde_json::to_string(change)? + "\n")
}

fn text_line(change: &Change) -> Result<String> {
    let (kind, value) = match (change.kind, change.new.value_bytes()) {
        (ChangeKind::Put, Some(value)) => ("put", format!("\t{}", bytes_field(&value))),
        (ChangeKind::Put, None) => ("put", format!("\t({} bytes, not kept)", change.new.size.unwrap_or_default())),
        (ChangeKind::Delete, _) => ("delete", String::new()),
        (ChangeKind::Expire, _) => ("expire", String::new()),
    };
    let caller = escape::line(change.caller.as_deref().unwrap_or("-"));
    Ok(format!("{}\t{kind}\t{}\t{caller}{value}\n", change.time, change.revision))
}
