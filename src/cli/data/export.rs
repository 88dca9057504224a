//! `dunlin list` and `dunlin export`.

use super::kv::{Exit, Output};
use super::pages::{ClusterArgs, Pages, RangeArgs};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde_json::{Map, Value, json};
use std::io;

/// Number of keys requested per page.
const PAGE_KEYS: usize = 1000;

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

/// Export keys and all their values as JSON lines, for `dunlin import`
#[derive(Debug, Clone, Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
    #[command(flatten)]
    pub(super) range: RangeArgs,
}

/// Prints the keys in the range. Returns `Err` only if writing the output fails.
pub(super) async fn list(args: &ListArgs, mut output: Output<'_>) -> io::Result<Exit> {
    let mut left = args.limit.unwrap_or(usize::MAX);
    let client = match args.cluster.client() {
        Ok(client) => client,
        Err(error) => return failed(&mut output, &error),
    };
    let mut pages = Pages::new(&client, &args.cluster, &args.range, "false");
    while left > 0 {
        let items = match pages.next(left.min(PAGE_KEYS)).await {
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

/// Prints the keys in the range with all their values. Returns `Err` only if writing the output fails.
pub(super) async fn export(args: &ExportArgs, mut output: Output<'_>) -> io::Result<Exit> {
    let client = match args.cluster.client() {
        Ok(client) => client,
        Err(error) => return failed(&mut output, &error),
    };
    let mut pages = Pages::new(&client, &args.cluster, &args.range, "true");
    loop {
        match pages.next(PAGE_KEYS).await {
            Ok(Some(items)) => {
                for item in &items {
                    writeln!(output.stdout, "{}", exported(item))?;
                }
            }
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

/// Converts a listing item into an export line. Values become base64, and cluster-specific fields are dropped.
fn exported(item: &Value) -> Value {
    let single = [item.clone()];
    let versions = item.get("versions").and_then(Value::as_array).map_or(&single[..], Vec::as_slice);
    let mut line = Map::new();
    for name in ["key", "key_b64"] {
        line.extend(item.get(name).map(|key| (name.to_owned(), key.clone())));
    }
    line.insert("siblings".into(), versions.iter().map(exported_version).collect());
    Value::Object(line)
}

fn exported_version(version: &Value) -> Value {
    let value = match version.get("value").and_then(Value::as_str) {
        Some(text) => STANDARD.encode(text).into(),
        None => version.get("value_b64").cloned().unwrap_or_default(),
    };
    let mut exported = Map::from_iter([("value_b64".to_owned(), value)]);
    for name in ["content_type", "metadata", "modified", "expires_at"] {
        let field = version.get(name).filter(|field| !field.is_null() && **field != json!({}));
        exported.extend(field.map(|field| (name.to_owned(), field.clone())));
    }
    Value::Object(exported)
}

/// Returns the key of a listing item or an export line.
pub(super) fn key_bytes(item: &Value) -> Option<Vec<u8>> {
    match item.get("key").and_then(Value::as_str) {
        Some(key) => Some(key.as_bytes().to_vec()),
        None => STANDARD.decode(item.get("key_b64")?.as_str()?).ok(),
    }
}

fn failed(output: &mut Output<'_>, error: &str) -> io::Result<Exit> {
    writeln!(output.stderr, "dunlin: {error}")?;
    Ok(Exit::Failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_line_has_base64_values_and_no_context() {
        let one = json!({"key": "k", "size": 1, "siblings": 1, "context": "t", "value": "x",
            "content_type": "text/plain", "modified": "m", "metadata": {"a": "b"}});
        let sibling =
            json!({"value_b64": "eA==", "content_type": "text/plain", "modified": "m", "metadata": {"a": "b"}});
        assert_eq!(exported(&one), json!({"key": "k", "siblings": [sibling]}));
        let two = json!({"key_b64": "/w==", "siblings": 2, "versions": [
            {"id": "1", "value_b64": "/w==", "content_type": "t", "modified": "m", "expires_at": null, "node": "n"},
            {"id": "2", "value": "", "content_type": "t", "modified": "n", "expires_at": "e"}]});
        let line = exported(&two);
        assert_eq!(line["siblings"][0], json!({"value_b64": "/w==", "content_type": "t", "modified": "m"}));
        assert_eq!((&line["siblings"][1]["value_b64"], &line["siblings"][1]["expires_at"]), (&json!(""), &json!("e")));
        assert_eq!(key_bytes(&line), Some(vec![0xff]));
    }
}
