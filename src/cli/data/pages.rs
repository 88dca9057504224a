//! Paginated key listing and request retries for `list`, `export` and `import`.

use crate::cli::remote::DEFAULT_URL;
use crate::cli::remote::login::LoginArgs;
use crate::client::{Client, Method, Request, Response};
use clap::Args;
use serde_json::Value;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// Maximum attempts for a request that fails with a retryable error. Together they outlast a node restart.
const MAX_ATTEMPTS: u32 = 6;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Connection options of the multi-key commands.
#[derive(Debug, Clone, Args)]
pub(super) struct ClusterArgs {
    /// URL of any node
    #[arg(long, env = "DUNLIN_URL", default_value = DEFAULT_URL)]
    pub(super) url: String,
    #[command(flatten)]
    pub(super) login: LoginArgs,
    /// Server-side timeout for each request, e.g. 500ms or 2s
    #[arg(long)]
    pub(super) timeout: Option<String>,
}

/// Options that select a range of keys.
#[derive(Debug, Clone, Args)]
pub(super) struct RangeArgs {
    /// Only keys with this prefix, taken literally
    pub(super) prefix: Option<OsString>,
    /// Start at this key (inclusive); it need not exist
    #[arg(long)]
    pub(super) start: Option<OsString>,
}

/// Iterates over the pages of a listing.
pub(super) struct Pages<'a> {
    client: &'a Client,
    request: Request,
    cursor: Cursor,
}

enum Cursor {
    Start(Vec<u8>),
    Next(String),
    End,
}

impl ClusterArgs {
    pub(super) fn client(&self) -> Result<Client, String> {
        self.login.client([self.url.as_str()]).map_err(|error| error.to_string())
    }

    /// Adds the `timeout` parameter to `request`, if one was given.
    pub(super) fn with_options(&self, request: Request) -> Request {
        match &self.timeout {
            Some(timeout) => request.query("timeout", timeout),
            None => request,
        }
    }
}

impl<'a> Pages<'a> {
    /// Starts a listing of `range`. `values` is the `values` query parameter: "true" or "false".
    pub(super) fn new(client: &'a Client, cluster: &ClusterArgs, range: &RangeArgs, values: &'static str) -> Pages<'a> {
        let request = cluster.with_options(Request::raw(Method::GET, "/kv")).query("values", values);
        let request = match &range.prefix {
            Some(prefix) => request.query_bytes("prefix", prefix.as_bytes()),
            None => request,
        };
        let start = range.start.as_deref().unwrap_or_default().as_bytes().to_vec();
        Pages { client, request, cursor: Cursor::Start(start) }
    }

    /// Returns the next page of at most `limit` items, or `None` after the last page. A page may be empty.
    pub(super) async fn next(&mut self, limit: usize) -> Result<Option<Vec<Value>>, String> {
        let request = self.request.clone();
        let request = match &self.cursor {
            Cursor::Start(start) => request.query_bytes("start", start),
            Cursor::Next(cursor) => request.query("cursor", cursor),
            Cursor::End => return Ok(None),
        };
        let response = send_with_retries(self.client, request.query("limit", &limit.to_string())).await?;
        let mut page = response.json().ok_or("the response is not JSON; check that --url points to a Dunlin node")?;
        self.cursor = match page.get("next").and_then(Value::as_str) {
            Some(next) => Cursor::Next(next.to_owned()),
            None => Cursor::End,
        };
        match page.get_mut("items").map(Value::take) {
            Some(Value::Array(items)) => Ok(Some(items)),
            _ => Err("the response has no items field".into()),
        }
    }
}

/// Sends a request, retrying while the node marks the error as retryable.
pub(super) async fn send_with_retries(client: &Client, request: Request) -> Result<Response, String> {
    for attempt in 1.. {
        let failed = match client.send(request.clone()).await {
            Ok(response) if response.status.is_success() => return Ok(response),
            Ok(response) => {
                let retryable = response.json().is_some_and(|problem| problem.get("retryable") == Some(&true.into()));
                let message = describe_problem(&response);
                if !retryable {
                    return Err(message);
                }
                message
            }
            Err(error) => return Err(error.to_string()),
        };
        if attempt >= MAX_ATTEMPTS {
            return Err(failed);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err("no attempt was made".into())
}

/// Formats an error response as `status: title: detail`.
pub(super) fn describe_problem(response: &Response) -> String {
    let problem = response.json().unwrap_or_default();
    let text = |name: &str| problem.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
    format!("{}: {}: {}", response.status.as_u16(), text("title"), text("detail"))
}
