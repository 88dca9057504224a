//! `dunlin find`.

use super::export::{ItemFormat, failed, print_item};
use super::kv::{Exit, Output};
use super::pages::parse_page;
use super::session::ClusterArgs;
use clap::{ArgGroup, Args};
use dunlin_api::Page;
use dunlin_client::{Condition, Query};
use dunlin_core::replication::MAX_PAGE_KEYS;
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStrExt;

/// Find keys by their value, or by the fields of JSON values
#[derive(Debug, Clone, Args)]
#[command(
    after_help = "Examples:\n  dunlin find hello\n  dunlin find --prefix user/ --where '/city=Oslo' --where '/age>=18'"
)]
pub(crate) struct FindArgs {
    #[command(flatten)]
    query: QueryArgs,
    /// Maximum number of keys to print
    #[arg(long)]
    limit: Option<usize>,
    /// Print one JSON object per key, with its value, size, content type and modification time
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Options that select keys by their values.
#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("filter").required(true).multiple(true))]
pub(crate) struct QueryArgs {
    /// Only keys with exactly this value
    #[arg(group = "filter", allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Only values that satisfy this condition, e.g. '/age>=18', '/tags contains red' or '/email exists'. Repeatable
    ///
    /// A condition is a JSON Pointer, an operator and an operand. Without a pointer it applies to the whole value as
    /// text. The operators are = != < <= > >= starts_with contains matches exists. An operand that is not valid JSON is
    /// a string, so the string 18 must be written as "18".
    #[arg(long = "where", value_name = "CONDITION", group = "filter")]
    conditions: Vec<Condition>,
    /// Only keys with this prefix, taken literally
    #[arg(long)]
    prefix: Option<OsString>,
    /// Start at this key (inclusive); it need not exist
    #[arg(long)]
    start: Option<OsString>,
}

impl QueryArgs {
    /// Returns the query. `default_prefix` applies if the options have no prefix.
    pub(crate) fn query(&self, default_prefix: &[u8]) -> Query {
        let query = Query::default()
            .prefix(self.prefix.as_ref().map_or(default_prefix, |prefix| prefix.as_bytes()))
            .start(self.start.as_deref().unwrap_or_default().as_bytes());
        let query = self.value.iter().fold(query, |query, value| query.value(value.as_bytes()));
        self.conditions.iter().cloned().fold(query, Query::condition)
    }
}

/// Prints the matching keys. Returns `Err` only if writing the output fails.
pub(super) async fn find(args: &FindArgs, mut output: Output<'_>) -> io::Result<Exit> {
    let session = match args.cluster.session() {
        Ok(session) => session,
        Err(error) => return failed(&mut output, error),
    };
    let query = args.query.query(b"");
    let (query, format) = if args.json { (query.with_values(), ItemFormat::Json) } else { (query, ItemFormat::Key) };
    let mut next = Some(query);
    let mut left = args.limit.unwrap_or(usize::MAX);
    while let Some(query) = next
        && left > 0
    {
        let query = query.page_size(left.min(MAX_PAGE_KEYS));
        let response = session.fetch(session.with_timeout(query.request())).await;
        let Page { items, next: cursor, .. } = match response.and_then(|response| parse_page(&response)) {
            Ok(page) => page,
            Err(error) => return failed(&mut output, error),
        };
        items.iter().try_for_each(|item| print_item(&mut output, item, format))?;
        output.stdout.flush()?;
        next = cursor.map(|cursor| query.resume(&cursor));
        left = left.saturating_sub(items.len());
    }
    Ok(Exit::Done)
}
