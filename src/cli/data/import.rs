//! `dunlin import`: writes the output of `dunlin export` into a cluster.

use super::export::key_bytes;
use super::kv::{Exit, Output};
use super::pages::{ClusterArgs, describe_problem, send_with_retries};
use crate::client::{Client, Request, StatusCode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use hyper::header::{CONTENT_TYPE, HeaderName};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::{self, BufRead};
use std::sync::Arc;
use std::time::SystemTime;
use tokio::task::{JoinError, JoinSet};

/// Number of lines imported concurrently: enough to benefit from group commit without starving other clients.
const MAX_CONCURRENT_LINES: usize = 32;

/// Number of failures that are printed individually. Later ones are only counted.
const MAX_REPORTED_FAILURES: usize = 20;

/// Import the output of `dunlin export`, overwriting existing values
#[derive(Debug, Clone, Args)]
pub(crate) struct ImportArgs {
    /// File to import, or - for standard input
    #[arg(default_value = "-")]
    pub(super) file: OsString,
    /// Print the numbers of written, expired and failed keys as JSON
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

/// One value from an export line.
struct Sibling {
    value: Vec<u8>,
    content_type: Option<String>,
    metadata: Vec<(String, String)>,
    ttl_ms: Option<u64>,
}

/// Number of lines by outcome.
#[derive(Default)]
struct Summary {
    written: usize,
    expired: usize,
    failed: usize,
}

/// A line number and the outcome of importing that line.
type Line = (usize, Result<Written, String>);

enum Written {
    Complete,
    /// All values of the line had expired, so nothing was written.
    Expired,
}

/// Imports every line of `input`. Returns `Err` only if reading the input or writing the output fails.
pub(super) async fn import(
    args: &ImportArgs,
    input: &mut (dyn BufRead + Send),
    output: Output<'_>,
) -> io::Result<Exit> {
    let client = match args.cluster.client() {
        Ok(client) => Arc::new(client),
        Err(error) => {
            writeln!(output.stderr, "dunlin: {error}")?;
            return Ok(Exit::Failed);
        }
    };
    let (mut summary, mut writes) = (Summary::default(), JoinSet::new());
    for (number, line) in (1..).zip(input.lines()) {
        let line = line?;
        if line.trim().is_empty() {
            continue;
        }
        if writes.len() >= MAX_CONCURRENT_LINES {
            summary.record(writes.join_next().await, output.stderr)?;
        }
        let (client, cluster) = (Arc::clone(&client), args.cluster.clone());
        writes.spawn(async move { (number, write(&client, &cluster, &line).await) });
    }
    while !writes.is_empty() {
        summary.record(writes.join_next().await, output.stderr)?;
    }
    let Summary { written, expired, failed } = summary;
    writeln!(output.stderr, "{written} keys written, {expired} expired, {failed} failed")?;
    if args.json {
        writeln!(output.stdout, "{}", json!({"written": written, "expired": expired, "failed": failed}))?;
    }
    Ok(if failed == 0 { Exit::Done } else { Exit::Failed })
}

impl Summary {
    fn record(&mut self, done: Option<Result<Line, JoinError>>, stderr: &mut dyn io::Write) -> io::Result<()> {
        match done {
            Some(Ok((_, Ok(Written::Complete)))) => self.written += 1,
            Some(Ok((_, Ok(Written::Expired)))) => self.expired += 1,
            Some(Ok((number, Err(error)))) => {
                self.failed += 1;
                if self.failed <= MAX_REPORTED_FAILURES {
                    writeln!(stderr, "dunlin: line {number}: {error}")?;
                }
            }
            Some(Err(_)) => self.failed += 1,
            None => {}
        }
        Ok(())
    }
}

/// Imports one line. All its siblings are written with the same context, so that they stay concurrent.
async fn write(client: &Client, cluster: &ClusterArgs, line: &str) -> Result<Written, String> {
    let line: Value = serde_json::from_str(line).map_err(|error| format!("invalid JSON: {error}"))?;
    let key = key_bytes(&line).ok_or("missing or invalid key")?;
    let siblings = line.get("siblings").and_then(Value::as_array).ok_or("missing siblings field")?;
    let siblings: Result<Vec<Option<Sibling>>, String> = siblings.iter().map(Sibling::parse).collect();
    let siblings: Vec<Sibling> = siblings?.into_iter().flatten().collect();
    let context = match siblings.len() {
        0 => return Ok(Written::Expired),
        1 => None,
        _ => Some(context_of(client, cluster, &key).await?),
    };
    // Write the oldest sibling first, so that their order by modification time is preserved.
    for sibling in siblings.into_iter().rev() {
        let request = cluster.with_options(sibling.into_request(&key));
        let request = match &context {
            Some(context) => request.context(context),
            None => request,
        };
        send_with_retries(client, request).await?;
    }
    Ok(Written::Complete)
}

/// Returns a context that covers all current versions of the key.
async fn context_of(client: &Client, cluster: &ClusterArgs, key: &[u8]) -> Result<String, String> {
    let response = client.send(cluster.with_options(Request::get(key))).await.map_err(|error| error.to_string())?;
    let known = [StatusCode::OK, StatusCode::NOT_FOUND, StatusCode::CONFLICT].contains(&response.status);
    let context = response.context().filter(|_| known);
    context.map(str::to_owned).ok_or_else(|| describe_problem(&response))
}

impl Sibling {
    /// Parses one sibling of an export line. Returns `None` if it has expired.
    fn parse(version: &Value) -> Result<Option<Sibling>, String> {
        let text = |name: &str| version.get(name).and_then(Value::as_str);
        let value = text("value_b64")
            .and_then(|value| STANDARD.decode(value).ok())
            .ok_or("a sibling has a missing or invalid value_b64")?;
        let ttl_ms = match text("expires_at") {
            Some(time) => match remaining_ms(time).ok_or("expires_at is not an RFC 3339 timestamp")? {
                0 => return Ok(None),
                left => Some(left),
            },
            None => None,
        };
        let metadata = version.get("metadata").and_then(Value::as_object).into_iter().flatten();
        let metadata = metadata.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())));
        let content_type = text("content_type").map(str::to_owned);
        Ok(Some(Sibling { value, content_type, metadata: metadata.collect(), ttl_ms }))
    }

    fn into_request(self, key: &[u8]) -> Request {
        let mut request = Request::put(key, self.value);
        if let Some(content_type) = self.content_type.filter(|stored| !stored.is_empty()) {
            request = request.header(CONTENT_TYPE, &content_type);
        }
        for (name, value) in self.metadata {
            if let Ok(name) = HeaderName::try_from(format!("dunlin-meta-{name}")) {
                request = request.header(name, &value);
            }
        }
        match self.ttl_ms {
            Some(ttl_ms) => request.query("ttl", &format!("{ttl_ms}ms")),
            None => request,
        }
    }
}

/// Returns the milliseconds until an RFC 3339 UTC timestamp: 0 if it has passed, `None` if it is malformed.
fn remaining_ms(time: &str) -> Option<u64> {
    let left = humantime::parse_rfc3339(time).ok()?.duration_since(SystemTime::now()).unwrap_or_default();
    u64::try_from(left.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_values_are_skipped_and_others_keep_their_expiry() {
        let sibling = |expires_at: &str| Sibling::parse(&json!({"value_b64": "eA==", "expires_at": expires_at}));
        assert!(sibling("2001-02-03T04:05:06.789Z").unwrap().is_none());
        let ttl_ms = sibling("2096-02-29T00:00:00.500Z").unwrap().unwrap().ttl_ms.unwrap();
        let end = SystemTime::now() + std::time::Duration::from_millis(ttl_ms);
        let since = end.duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
        assert!((3_981_312_000..=3_981_312_001).contains(&since), "{since}");
        assert!(sibling("tomorrow").is_err() && sibling("2026-13-01T00:00:00Z").is_err());
    }

    #[test]
    fn sibling_without_valid_value_b64_is_rejected() {
        assert!(Sibling::parse(&json!({"value": "x"})).is_err());
        assert!(Sibling::parse(&json!({"value_b64": "?"})).is_err());
    }
}
