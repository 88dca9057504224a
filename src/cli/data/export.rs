//! `dunlin list` and `dunlin export`.

use super::entry::{key_bytes, show_text};
use super::exporter::{ClearText, ExportError, Exporter, ReadQuorum};
use super::kv::Output;
use super::namespaces::{self, NAMESPACES_FIELD, Namespace};
use super::pages::{Pages, RangeArgs, ResultArgs};
use super::session::{ClusterArgs, Session};
use crate::process::escape;
use crate::process::terminal::value_field;
use clap::Args;
use dunlin_api::{Folder, text_or_base64};
use dunlin_client::{Listed, Query, QueryPage, skipped_warning};
use dunlin_model::base::PrefixMap;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, Write};

/// List keys in byte order, one per line
///
/// Backslashes and control characters are escaped. To pass the keys to another command, use --null.
#[derive(Debug, Clone, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
    #[command(flatten)]
    pub(super) range: RangeArgs,
    #[command(flatten)]
    result: ResultArgs,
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
    /// End each key with a NUL byte and do not escape it, for `xargs -0`. Fails at a key that contains a NUL byte
    #[arg(short = 'z', long, conflicts_with_all = ["values", "json", "count"])]
    pub(super) null: bool,
    /// Print only the N keys with the largest values, largest first, each with a tab and its size in bytes
    #[arg(long, value_name = "N", conflicts_with_all = ["values", "null", "count", "reverse", "limit", "delimiter"])]
    largest: Option<usize>,
}

/// Export keys and their values as JSON lines, for `dunlin import`
///
/// Each key has one line. The bytes of a value above 1 MiB precede it in lines of about 8 MiB each.
///
/// Each line also has the settings of its namespaces, so lines can be filtered. An export has no locks, users or tokens.
#[derive(Debug, Clone, Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
    #[command(flatten)]
    pub(super) range: RangeArgs,
    #[command(flatten)]
    pub(super) quorum: ReadQuorum,
    #[command(flatten)]
    clear_text: ClearText,
}

/// Prints the keys in the range.
pub(super) async fn list(args: &ListArgs, output: Output<'_>) -> io::Result<()> {
    let format = if args.json {
        ItemFormat::Json
    } else if args.values {
        ItemFormat::KeyAndValue
    } else if args.null {
        ItemFormat::ExactKey
    } else {
        ItemFormat::Key
    };
    let mut query = args.range.query(b"");
    if args.values {
        query = query.with_values();
    }
    let parameters = Vec::from_iter(args.r.as_deref().map(|r| ("r", r)));
    match args.largest {
        Some(count) => print_largest(args, count, query, &parameters, output).await,
        None => print_listing(&args.cluster, query, &args.result, &parameters, format, output).await,
    }
}

/// Prints the `count` keys whose newest values are the largest.
async fn print_largest(
    args: &ListArgs,
    count: usize,
    query: Query,
    parameters: &[(&str, &str)],
    output: Output<'_>,
) -> io::Result<()> {
    let session = args.cluster.session().map_err(io::Error::other)?;
    let mut pages = Pages::new(&session, query, parameters);
    let mut largest = BTreeMap::new();
    while let Some(QueryPage { items, .. }) = pages.next_page(usize::MAX).await.map_err(io::Error::other)? {
        largest.extend(
            items.into_iter().filter_map(|Listed { key, item }| Some(((Reverse(item.as_ref()?.size), key), item))),
        );
        while largest.len() > count {
            largest.pop_last();
        }
    }
    for ((Reverse(size), key), item) in largest {
        let line = if args.json { json!(item).to_string() } else { format!("{}\t{size}", escape::field(&key)) };
        writeln!(output.stdout, "{line}")?;
    }
    Ok(())
}

/// Prints the keys and folders of all pages, or their number.
pub(super) async fn print_listing(
    cluster: &ClusterArgs,
    mut query: Query,
    result: &ResultArgs,
    parameters: &[(&str, &str)],
    format: ItemFormat,
    output: Output<'_>,
) -> io::Result<()> {
    let session = cluster.session().map_err(io::Error::other)?;
    if result.is_count() {
        query = query.count_only();
    }
    let mut pages = Pages::new(&session, result.apply(query), parameters);
    let mut count = 0;
    let mut skipped = 0;
    while let Some(page) = pages.next_page(usize::MAX).await.map_err(io::Error::other)? {
        count += page.count;
        skipped += page.skipped;
        for listed in &page.items {
            if format == ItemFormat::ExactKey && listed.key.contains(&0) {
                let key = escape::field(&listed.key);
                return Err(io::Error::other(format!("{key} contains a NUL byte; use --json")));
            }
            write_item(output.stdout, listed, format)?;
        }
        output.stdout.flush()?;
    }
    if result.is_count() {
        let line = if format == ItemFormat::Json { json!({"count": count}) } else { json!(count) };
        writeln!(output.stdout, "{line}")?;
    }
    if skipped > 0 {
        writeln!(output.stderr, "warning: {}", skipped_warning(skipped))?;
    }
    Ok(())
}

/// How an item of a listing is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ItemFormat {
    Key,
    /// The bytes of the key, and a NUL byte.
    ExactKey,
    KeyAndValue,
    Json,
}

fn write_item(stdout: &mut dyn Write, Listed { key, item }: &Listed, format: ItemFormat) -> io::Result<()> {
    let line = match (format, item) {
        (ItemFormat::ExactKey, _) => return stdout.write_all(&[key.as_ref(), b"\0".as_slice()].concat()),
        (ItemFormat::Key, _) | (ItemFormat::KeyAndValue, None) => escape::field(key),
        (ItemFormat::KeyAndValue, Some(item)) => format!("{}\t{}", escape::field(key), value_field(item)),
        (ItemFormat::Json, Some(item)) => json!(item).to_string(),
        (ItemFormat::Json, None) => {
            let (prefix, prefix_b64) = text_or_base64(key);
            json!(Folder { prefix, prefix_b64 }).to_string()
        }
    };
    writeln!(stdout, "{line}")
}

/// Prints the keys in the range with their values.
pub(super) async fn export(args: &ExportArgs, output: Output<'_>) -> io::Result<()> {
    let session = args.cluster.session().map_err(io::Error::other)?;
    let namespaces = prepare_export(args, &session).await.map_err(io::Error::other)?;
    let namespaces = PrefixMap::new(namespaces.into_iter().map(|namespace| (namespace.prefix.clone(), namespace)));
    let mut is_first = true;
    let mut write_line = |line: &Value| {
        let mut line = line.clone();
        show_text(&mut line);
        // The namespaces have no line of their own, so that programs can rely on a key in every line.
        // The first line also has those without keys.
        let key = key_bytes(&line).unwrap_or_default();
        let found = if is_first { Vec::from_iter(namespaces.iter()) } else { Vec::from_iter(namespaces.matches(&key)) };
        let mut own = Vec::from_iter(found.into_iter().map(|(_, namespace)| namespace));
        own.sort_by(|one, other| one.prefix.cmp(&other.prefix));
        is_first = false;
        if let Some(fields) = line.as_object_mut()
            && !own.is_empty()
        {
            fields.insert(NAMESPACES_FIELD.into(), json!(own));
        }
        output.stdout.write_all(format!("{line}\n").as_bytes())
    };
    let exported = Exporter::new(&session, &args.quorum, &mut write_line).run(args.range.query(b"")).await;
    output.stdout.flush()?;
    match exported {
        Ok(0) => Ok(()),
        Ok(keys) => Err(io::Error::other(format!("all keys were exported, but {keys} have an incomplete value"))),
        Err(ExportError::Output(error)) => Err(error),
        Err(error) if is_first => Err(io::Error::other(error)),
        Err(error) => Err(io::Error::other(format!("{error}; to resume, pass the last exported key to --start"))),
    }
}

/// Returns the namespaces of the exported range. Fails if the data must not be written in clear.
async fn prepare_export(args: &ExportArgs, session: &Session) -> anyhow::Result<Vec<Namespace>> {
    anyhow::ensure!(
        args.clear_text.is_allowed(session).await?,
        "the cluster encrypts its data at rest, but an export is not encrypted; pass --unencrypted, or use `dunlin backup` \
         with --encryption-key-file"
    );
    let mut namespaces = namespaces::readable(session).await?;
    namespaces.retain(|namespace| args.range.overlaps(namespace.prefix.as_bytes()));
    Ok(namespaces)
}
