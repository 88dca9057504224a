//! Paginated key listing for `list`, `export` and `backup`.

use super::session::Session;
use anyhow::{Result, anyhow};
use clap::Args;
use dunlin_api::{Item, Page};
use dunlin_client::{Method, Request, Response};
use dunlin_core::replication::MAX_PAGE_KEYS;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

/// Options that select a range of keys.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct RangeArgs {
    /// Only keys with this prefix, taken literally
    prefix: Option<OsString>,
    /// Start at this key (inclusive); it need not exist
    #[arg(long)]
    start: Option<OsString>,
}

impl RangeArgs {
    /// Selects the keys that start with `key`.
    pub(crate) fn starting_with(key: &[u8]) -> RangeArgs {
        RangeArgs { prefix: Some(OsStr::from_bytes(key).to_owned()), start: None }
    }
}

/// Iterates over the pages of a listing.
pub(crate) struct Pages<'a> {
    session: &'a Session,
    request: Request,
    cursor: Cursor,
}

enum Cursor {
    Start(Vec<u8>),
    Next(String),
    End,
}

impl<'a> Pages<'a> {
    /// Starts a listing of `range` with additional query `parameters`.
    pub(crate) fn new(session: &'a Session, range: &RangeArgs, parameters: &[(&str, &str)]) -> Pages<'a> {
        let request = session.with_timeout(Request::raw(Method::GET, "/kv"));
        let request = parameters.iter().fold(request, |request, (name, value)| request.query(name, value));
        let request = match &range.prefix {
            Some(prefix) => request.query_bytes("prefix", prefix.as_bytes()),
            None => request,
        };
        let start = range.start.as_deref().unwrap_or_default().as_bytes().to_vec();
        Pages { session, request, cursor: Cursor::Start(start) }
    }

    /// Returns the next page of at most `limit` items, or `None` after the last page. A page may be empty.
    pub(crate) async fn next(&mut self, limit: usize) -> Result<Option<Vec<Item>>> {
        let request = self.request.clone();
        let limit = limit.min(MAX_PAGE_KEYS);
        let request = match &self.cursor {
            Cursor::Start(start) => request.query_bytes("start", start),
            Cursor::Next(cursor) => request.query("cursor", cursor),
            Cursor::End => return Ok(None),
        };
        let response = self.session.fetch(request.query("limit", &limit.to_string())).await?;
        let Page { items, next, .. } = parse_page(&response)?;
        self.cursor = next.map_or(Cursor::End, Cursor::Next);
        Ok(Some(items))
    }
}

/// Parses the response to a listing or a query.
pub(super) fn parse_page(response: &Response) -> Result<Page> {
    response.parse().map_err(|error| anyhow!("invalid response: {error}"))
}
