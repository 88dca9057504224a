//! `dunlin find`.

use super::export::{ItemFormat, print_listing};
use super::kv::Output;
use super::pages::{BoundArgs, ResultArgs};
use super::session::ClusterArgs;
use clap::{ArgGroup, Args};
use dunlin_client::{Condition, Query};
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStrExt;

/// Find keys by their value, or by the fields of JSON values
#[derive(Debug, Clone, Args)]
#[command(
    after_help = "Examples:\n  dunlin find hello\n  dunlin find --prefix user/ --where '/city=Oslo' --where '/age>=18'\n  \
                  dunlin find --prefix user/ --order-by /age --reverse --limit 10"
)]
pub(crate) struct FindArgs {
    #[command(flatten)]
    query: QueryArgs,
    #[command(flatten)]
    result: ResultArgs,
    /// Print each value after its key and a tab, as `dunlin list --values` does
    #[arg(long)]
    values: bool,
    /// Print one JSON object per key, with its value, size, content type and modification time
    #[arg(long)]
    json: bool,
    /// End each key with a NUL byte and do not escape it, for `xargs -0`. Fails at a key that contains a NUL byte
    #[arg(short = 'z', long, conflicts_with_all = ["values", "json", "count"])]
    pub(super) null: bool,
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
    #[command(flatten)]
    bounds: BoundArgs,
    /// Sort by this indexed field, e.g. /score. Keys without it are omitted
    #[arg(long, value_name = "FIELD", group = "filter")]
    order_by: Option<String>,
    /// Print the other matches if some values are above 1 MiB, compressed or invalid JSON, instead of failing
    #[arg(long)]
    allow_skipped: bool,
}

impl QueryArgs {
    /// Returns the query. `default_prefix` applies if the options have no prefix.
    pub(crate) fn query(&self, default_prefix: &[u8]) -> Query {
        let mut query = self.bounds.query(self.prefix.as_ref().map_or(default_prefix, |prefix| prefix.as_bytes()));
        if let Some(value) = &self.value {
            query = query.value(value.as_bytes());
        }
        if let Some(field) = &self.order_by {
            query = query.order_by(field);
        }
        if self.allow_skipped {
            query = query.allow_skipped();
        }
        self.conditions.iter().cloned().fold(query, Query::condition)
    }
}

/// Prints the matching keys.
pub(super) async fn find(args: &FindArgs, output: Output<'_>) -> io::Result<()> {
    let mut query = args.query.query(b"");
    let mut format = if args.null { ItemFormat::ExactKey } else { ItemFormat::Key };
    if args.values || args.json {
        query = query.with_values();
        format = if args.json { ItemFormat::Json } else { ItemFormat::KeyAndValue };
    }
    print_listing(&args.cluster, query, &args.result, &[], format, output).await
}
