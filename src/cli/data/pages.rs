//! The options that select keys, and the pages of their listing.

use super::session::Session;
use crate::process::escape;
use anyhow::{Result, anyhow};
use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use dunlin_api::Item;
use dunlin_client::{Listed, Query, QueryPage};
use dunlin_core::replication::MAX_PAGE_KEYS;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

/// Options that select a range of keys.
#[derive(Debug, Clone, Args)]
pub(crate) struct RangeArgs {
    /// Only keys with this prefix, taken literally
    prefix: Option<OsString>,
    #[command(flatten)]
    bounds: BoundArgs,
}

/// The bounds of a range of keys.
#[derive(Debug, Clone, Args)]
pub(super) struct BoundArgs {
    /// Only this key and higher ones; it need not exist
    #[arg(long, value_name = "KEY")]
    start: Option<OsString>,
    /// Only keys below this one; it need not exist
    #[arg(long, value_name = "KEY", value_parser = OsStringValueParser::new().try_map(nonempty_end))]
    end: Option<OsString>,
}

/// The API ignores an empty bound, so an unset shell variable would select all keys instead of none.
fn nonempty_end(end: OsString) -> Result<OsString, &'static str> {
    if end.is_empty() { Err("the key is empty; for no upper bound, omit the option") } else { Ok(end) }
}

/// Options that order, group and limit the selected keys.
#[derive(Debug, Clone, Args)]
pub(crate) struct ResultArgs {
    /// Print in descending order. --start remains the lower bound, and --end the upper bound
    #[arg(long)]
    reverse: bool,
    /// Maximum number of keys and folders
    #[arg(long)]
    limit: Option<usize>,
    /// Print one folder for all keys that are equal up to the first delimiter after the prefix, e.g. /
    #[arg(long)]
    delimiter: Option<OsString>,
    /// Print only the number of keys and folders
    #[arg(long)]
    count: bool,
}

impl RangeArgs {
    /// Returns whether the range can have keys with `prefix`.
    pub(super) fn overlaps(&self, prefix: &[u8]) -> bool {
        let own = self.prefix.as_deref().unwrap_or_default().as_bytes();
        let start = self.bounds.start.as_deref().unwrap_or_default().as_bytes();
        (own.starts_with(prefix) || prefix.starts_with(own))
            && (start <= prefix || start.starts_with(prefix))
            && self.bounds.end.as_ref().is_none_or(|end| prefix < end.as_bytes())
    }

    /// Returns the query. `default_prefix` applies if the options have no prefix.
    pub(crate) fn query(&self, default_prefix: &[u8]) -> Query {
        self.bounds.query(self.prefix.as_ref().map_or(default_prefix, |prefix| prefix.as_bytes()))
    }
}

impl BoundArgs {
    /// Returns the query, and warns on standard error if the bounds are probably a mistake.
    pub(super) fn query(&self, prefix: &[u8]) -> Query {
        let start = self.start.as_deref().unwrap_or_default().as_bytes();
        let end = self.end.as_deref().unwrap_or_default().as_bytes();
        if let Some(warning) = bounds_warning(prefix, start, end) {
            eprintln!("warning: {warning}");
        }
        Query::default().prefix(prefix).start(start).end(end)
    }
}

/// Explains why the bounds select no key or have no effect. An empty bound is absent.
fn bounds_warning(prefix: &[u8], start: &[u8], end: &[u8]) -> Option<String> {
    for (option, bound, excludes_all) in [("--start", start, start > prefix), ("--end", end, end < prefix)] {
        if !bound.is_empty() && !bound.starts_with(prefix) {
            let effect = if excludes_all { "excludes all keys" } else { "has no effect" };
            let whole = escape::field(&[prefix, bound].concat());
            return Some(format!(
                "{option} is outside the prefix, so it {effect}; pass a whole key, such as '{whole}'"
            ));
        }
    }
    if !end.is_empty() && start >= end {
        return Some("the range is empty: --start must be below --end, also with --reverse".into());
    }
    None
}

impl ResultArgs {
    pub(crate) fn is_count(&self) -> bool {
        self.count
    }

    pub(crate) fn apply(&self, mut query: Query) -> Query {
        if self.reverse {
            query = query.reverse();
        }
        if let Some(limit) = self.limit {
            query = query.limit(limit);
        }
        query.delimiter(self.delimiter.as_deref().unwrap_or_default().as_bytes())
    }
}

/// Returns whether any key has `prefix`.
pub(crate) async fn has_keys(session: &Session, prefix: &[u8]) -> Result<bool> {
    let mut pages = Pages::new(session, Query::default().prefix(prefix), &[("r", "quorum"), ("sloppy", "false")]);
    while let Some(items) = pages.next(1).await? {
        if !items.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Iterates over the pages of a listing.
pub(crate) struct Pages<'a> {
    session: &'a Session,
    parameters: Vec<(&'a str, &'a str)>,
    next: Option<Query>,
}

impl<'a> Pages<'a> {
    /// Starts a listing with additional query `parameters`.
    pub(crate) fn new(session: &'a Session, query: Query, parameters: &[(&'a str, &'a str)]) -> Pages<'a> {
        Pages { session, parameters: parameters.to_vec(), next: Some(query) }
    }

    /// Returns the next page of at most `limit` items, or `None` after the last page. A page may be empty.
    pub(crate) async fn next(&mut self, limit: usize) -> Result<Option<Vec<Item>>> {
        let Some(page) = self.next_page(limit).await? else { return Ok(None) };
        Ok(Some(page.items.into_iter().filter_map(|listed| listed.item).collect()))
    }

    /// Like [`Pages::next`], with the folders and the count.
    pub(super) async fn next_page(&mut self, limit: usize) -> Result<Option<QueryPage<Listed>>> {
        let Some(query) = self.next.clone() else { return Ok(None) };
        let query = query.page_size(limit.min(MAX_PAGE_KEYS));
        let request = self.session.with_options(query.request()).queries(self.parameters.iter().copied());
        let response = self.session.fetch(request).await?;
        let mut page = query.parse(&response).map_err(|error| anyhow!("invalid response: {error}"))?;
        self.next = page.next.take();
        Ok(Some(page))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swapped_and_relative_bounds_are_explained() {
        let warning = |start: &str, end: &str| bounds_warning(b"log/", start.as_bytes(), end.as_bytes());
        for (start, end, reason) in [
            ("log/2", "log/1", "must be below --end"),
            ("2", "", "has no effect; pass a whole key, such as 'log/2'"),
            ("x", "", "excludes all keys"),
            ("", "2", "excludes all keys"),
            ("", "x", "has no effect"),
        ] {
            assert!(warning(start, end).unwrap().contains(reason), "{start}..{end}");
        }
        for (start, end) in [("", ""), ("log/1", ""), ("log/1", "log/2")] {
            assert_eq!(warning(start, end), None);
        }
    }
}
