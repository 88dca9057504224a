//! `dunlin list` and `dunlin export`.

use super::entry::{key_bytes, key_fields, line_of};
use super::kv::{Exit, Output};
use super::pages::{Pages, RangeArgs};
use super::session::{ClusterArgs, Session};
use clap::Args;
use serde_json::Value;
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
    /// Print one JSON object per key, with its size, content type, modification time and sibling count
    #[arg(long)]
    pub(super) json: bool,
}

/// Export keys and their values as JSON lines, for `dunlin import`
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

/// The read quorum of an export or backup. The node's default does not apply, because it may be too low to see every
/// acknowledged write.
#[derive(Debug, Clone, Args)]
pub(crate) struct ReadQuorum {
    /// Read quorum: 1..N, one, quorum or all. With 1, a lone surviving node can be read, but writes that it missed are
    /// left out
    #[arg(long, default_value = "quorum")]
    r: String,
}

/// Produces the lines of an export.
pub(crate) struct Exporter<'a> {
    pages: Pages<'a>,
}

impl<'a> Exporter<'a> {
    pub(crate) fn new(session: &'a Session, range: &RangeArgs, quorum: &ReadQuorum) -> Exporter<'a> {
        // A restarted node without peers serves only sloppy reads.
        let sloppy = if matches!(quorum.r.as_str(), "1" | "one") { "true" } else { "false" };
        let parameters = [("values", "true"), ("r", quorum.r.as_str()), ("sloppy", sloppy)];
        Exporter { pages: Pages::new(session, range, &parameters) }
    }

    /// Returns the next lines in key order, possibly none, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Value>>, String> {
        let Some(items) = self.pages.next(usize::MAX).await? else { return Ok(None) };
        let mut lines = Vec::with_capacity(items.len());
        for item in &items {
            let without_value = || format!("the node sent no value for {}", Value::Object(key_fields(item)));
            lines.push(line_of(item).ok_or_else(without_value)?);
        }
        Ok(Some(lines))
    }
}

/// Prints the keys in the range. Returns `Err` only if writing the output fails.
pub(super) async fn list(args: &ListArgs, mut output: Output<'_>) -> io::Result<Exit> {
    let mut left = args.limit.unwrap_or(usize::MAX);
    let session = match args.cluster.session() {
        Ok(session) => session,
        Err(error) => return failed(&mut output, &error),
    };
    let mut pages = Pages::new(&session, &args.range, &[]);
    while left > 0 {
        let items = match pages.next(left).await {
            Ok(Some(items)) => items,
            Ok(None) => break,
            Err(error) => return failed(&mut output, &error),
        };
        left = left.saturating_sub(items.len());
        for item in &items {
            let line = if args.json { item.to_string().into_bytes() } else { key_bytes(item).unwrap_or_default() };
            output.stdout.write_all(&[line.as_slice(), b"\n"].concat())?;
        }
    }
    output.stdout.flush()?;
    Ok(Exit::Done)
}

/// Prints the keys in the range with their values. Returns `Err` only if writing the output fails.
pub(super) async fn export(args: &ExportArgs, mut output: Output<'_>) -> io::Result<Exit> {
    let session = match args.cluster.session() {
        Ok(session) => session,
        Err(error) => return failed(&mut output, &error),
    };
    let mut exporter = Exporter::new(&session, &args.range, &args.quorum);
    loop {
        match exporter.next().await {
            Ok(Some(lines)) => lines.iter().try_for_each(|line| writeln!(output.stdout, "{line}"))?,
            Ok(None) => break,
            Err(error) => {
                output.stdout.flush()?;
                return failed(&mut output, &format!("{error}; to resume, pass the last exported key to --start"));
            }
        }
    }
    output.stdout.flush()?;
    Ok(Exit::Done)
}

/// Prints an error and returns the exit status for it.
pub(super) fn failed(output: &mut Output<'_>, error: &str) -> io::Result<Exit> {
    writeln!(output.stderr, "dunlin: {error}")?;
    Ok(Exit::Failed)
}
