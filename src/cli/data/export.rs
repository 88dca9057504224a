//! `dunlin list` and `dunlin export`.

use super::exporter::{ExportError, Exporter, ReadQuorum};
use super::kv::{Exit, Output};
use super::pages::{Pages, RangeArgs};
use super::session::ClusterArgs;
use crate::process::escape;
use crate::process::terminal::value_field;
use clap::Args;
use dunlin_api::Item;
use serde_json::{Value, json};
use std::io;

/// List keys in byte order, one per line
#[derive(Debug, Clone, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
    #[command(flatten)]
    pub(super) range: RangeArgs,
    /// Maximum number of keys to print
    #[arg(long)]
    pub(super) limit: Option<usize>,
    /// Read quorum: 1..N, one, quorum, local_quorum or all. A range with strong keys always needs a majority [default: that of the node or of the prefix's namespace, whichever is larger]
    #[arg(long)]
    pub(super) r: Option<String>,
    /// Print each value after its key and a tab. Values above 1 MiB and conflicts are summarized, and so are binary and
    /// long values on a terminal. Backslashes and control characters are escaped, so scripts should add --json
    #[arg(long)]
    values: bool,
    /// Print one JSON object per key, with its size, content type, modification time and sibling count
    #[arg(long)]
    pub(super) json: bool,
}

/// Export keys and their values as JSON lines, for `dunlin import`
///
/// Each key has one line. The bytes of a value above 1 MiB precede it in lines of about 8 MiB each.
///
/// An export has no users, tokens or namespaces. To include them, use `dunlin backup`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
    #[command(flatten)]
    pub(super) range: RangeArgs,
    #[command(flatten)]
    pub(super) quorum: ReadQuorum,
}

/// Prints the keys in the range. Returns `Err` only if writing the output fails.
pub(super) async fn list(args: &ListArgs, mut output: Output<'_>) -> io::Result<Exit> {
    let format = if args.json {
        ItemFormat::Json
    } else if args.values {
        ItemFormat::KeyAndValue
    } else {
        ItemFormat::Key
    };
    let mut left = args.limit.unwrap_or(usize::MAX);
    let session = match args.cluster.session() {
        Ok(session) => session,
        Err(error) => return failed(&mut output, error),
    };
    let quorum = args.r.as_deref().map(|r| ("r", r));
    let parameters = Vec::from_iter(quorum.into_iter().chain(args.values.then_some(("values", "true"))));
    let mut pages = Pages::new(&session, &args.range, &parameters);
    while left > 0 {
        let items = match pages.next(left).await {
            Ok(Some(items)) => items,
            Ok(None) => break,
            Err(error) => return failed(&mut output, error),
        };
        left = left.saturating_sub(items.len());
        items.iter().try_for_each(|item| print_item(&mut output, item, format))?;
    }
    output.stdout.flush()?;
    Ok(Exit::Done)
}

/// How an item of a listing is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ItemFormat {
    Key,
    KeyAndValue,
    Json,
}

/// Prints an item of a listing as one line.
pub(super) fn print_item(output: &mut Output<'_>, item: &Item, format: ItemFormat) -> io::Result<()> {
    let key = escape::field(&item.key_bytes().unwrap_or_default());
    let line = match format {
        ItemFormat::Key => key,
        ItemFormat::KeyAndValue => format!("{key}\t{}", value_field(item)),
        ItemFormat::Json => json!(item).to_string(),
    };
    writeln!(output.stdout, "{line}")
}

/// Prints the keys in the range with their values. Returns `Err` only if writing the output fails.
pub(super) async fn export(args: &ExportArgs, mut output: Output<'_>) -> io::Result<Exit> {
    let session = match args.cluster.session() {
        Ok(session) => session,
        Err(error) => return failed(&mut output, error),
    };
    let mut write_line = |line: &Value| writeln!(output.stdout, "{line}");
    let exported = Exporter::new(&session, &args.quorum, &mut write_line).run(&args.range).await;
    output.stdout.flush()?;
    match exported {
        Ok(0) => Ok(Exit::Done),
        Ok(keys) => failed(&mut output, format!("all keys were exported, but {keys} have an incomplete value")),
        Err(ExportError::Output(error)) => Err(error),
        Err(error) => failed(&mut output, format!("{error}; to resume, pass the last exported key to --start")),
    }
}

/// Prints an error and returns the exit status for it.
pub(super) fn failed(output: &mut Output<'_>, error: impl std::fmt::Display) -> io::Result<Exit> {
    writeln!(output.stderr, "dunlin: {}", escape::line(error.to_string()))?;
    Ok(Exit::Failed)
}
