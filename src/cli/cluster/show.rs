//! `dunlin cluster status` and `dunlin cluster ring`: one node's view of the cluster.

use super::columns::columns;
use crate::cli::block_on::{block_on, cannot_start};
use crate::cli::exit::Failure;
use crate::cli::login::LoginArgs;
use crate::cli::stdout::OutputFormat;
use crate::client::{Method, Request, StatusCode, key_path};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::fmt::Write;

/// Connection and output options of the administrative commands.
#[derive(clap::Args)]
pub(in crate::cli) struct AdminArgs {
    /// URL of any node
    #[arg(long, env = "DUNLIN_URL", default_value = "http://127.0.0.1:8101", value_name = "URL")]
    url: String,
    #[command(flatten)]
    login: LoginArgs,
    #[command(flatten)]
    format: OutputFormat,
}

/// Show one node's view of the members, hints and bootstrap transfers
#[derive(clap::Args)]
pub(in crate::cli) struct Status {
    /// Only check whether the node is ready, and exit with status 1 if it is not. Needs no credentials
    #[arg(long)]
    ready: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Show the replicas of every partition, or the preference list of one key
#[derive(clap::Args)]
pub(in crate::cli) struct Ring {
    /// Key to look up; omit it to list all partitions
    key: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

impl Status {
    pub(super) fn run(self) -> Result<(), Failure> {
        if self.ready {
            return self.admin.print("/readyz", |_| "ready\n".into());
        }
        self.admin.print("/cluster", status_table)
    }
}

impl Ring {
    pub(super) fn run(self) -> Result<(), Failure> {
        match &self.key {
            None => self.admin.print("/cluster/ring", ring_table),
            Some(key) => {
                let path = key_path(key.as_bytes());
                let raw_key = path.strip_prefix("/kv/").unwrap_or(&path);
                self.admin.print(&format!("/cluster/ring/{raw_key}"), preference_table)
            }
        }
    }
}

impl AdminArgs {
    pub(in crate::cli) fn print(&self, path: &str, table: fn(&Value) -> String) -> Result<(), Failure> {
        let response: Value = self.request(Method::GET, path, None)?;
        self.format.print(&response, &table(&response))
    }

    /// Prints the response as JSON if `--json` was given, and `text` otherwise.
    pub(in crate::cli) fn show(&self, response: &impl Serialize, text: &str) -> Result<(), Failure> {
        self.format.print(response, text)
    }

    /// Sends a request and parses the JSON response, treating 204 as `null`. Any status but 2xx is an error.
    pub(in crate::cli) fn request<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<String>,
    ) -> Result<T, Failure> {
        let failed = |error: String| Failure::new(format!("{}{path}: {error}", self.url));
        let request = Request::raw(method, path);
        let request = match body {
            Some(body) => request.body(body),
            None => request,
        };
        let client = self.login.client([self.url.as_str()]).map_err(|error| failed(error.to_string()))?;
        let response = block_on(client.send(request)).map_err(|error| cannot_start(&error))?;
        let response = response.map_err(|error| failed(error.to_string()))?;
        if !response.status.is_success() {
            let body = response.json().and_then(|problem| problem.get("detail").or(problem.get("reasons")).map(text));
            let body = body.unwrap_or_else(|| String::from_utf8_lossy(&response.body).into_owned());
            return Err(failed(format!("{} {body}", response.status)));
        }
        let body = if response.status == StatusCode::NO_CONTENT { &b"null"[..] } else { &response.body };
        serde_json::from_slice(body).map_err(|error| failed(format!("invalid response: {error}")))
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn array<'a>(value: &'a Value, name: &str) -> &'a [Value] {
    value.get(name).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn field(value: &Value, path: &str) -> String {
    value.pointer(path).map(text).unwrap_or_default()
}

fn status_table(status: &Value) -> String {
    let header = ["NAME", "STATE", "ID", "HTTP", "PEER", "ZONE", "INCARNATION", "VERSION"];
    let mut rows = vec![header.map(String::from).to_vec()];
    for member in array(status, "members") {
        let of = |path: &str| field(member, path);
        let addresses = (of("/addresses/http"), of("/addresses/peer"));
        rows.push(vec![
            of("/name"),
            of("/state"),
            of("/id"),
            addresses.0,
            addresses.1,
            of("/zone"),
            of("/incarnation"),
            of("/version"),
        ]);
    }
    let mut out = columns(&rows);
    let (node, layout) = (field(status, "/node/name"), field(status, "/layout_version"));
    let (partitions, replicas) = (field(status, "/partitions"), field(status, "/replicas"));
    let ready = if status.get("ready") == Some(&Value::Bool(true)) { "ready" } else { "not ready" };
    let _ =
        writeln!(out, "\nreported by {node} ({ready}): layout {layout}, {partitions} partitions, {replicas} replicas");
    for reason in array(status, "reasons") {
        let _ = writeln!(out, "not ready: {}", text(reason));
    }
    let filling = array(status, "partitions_filling").len();
    let _ = writeln!(out, "partitions bootstrapping on this node: {filling}");
    out.push_str(&transfers(status));
    for hint in array(status, "hints") {
        let (count, bytes) = (field(hint, "/count"), field(hint, "/bytes"));
        let _ = writeln!(out, "hints held for {}: {count} ({bytes} bytes)", field(hint, "/target"));
    }
    out
}

/// Formats the transfer statistics of each source node. They are shown only during a bootstrap or after an error.
fn transfers(status: &Value) -> String {
    let mut out = String::new();
    let filling = !array(status, "partitions_filling").is_empty();
    for of in array(status, "transfers") {
        let error = of.get("last_error").and_then(Value::as_str);
        if !filling && error.is_none() {
            continue;
        }
        let received = [field(of, "/copies"), field(of, "/objects"), field(of, "/bytes")];
        let [copies, objects, bytes] = received;
        let _ = write!(out, "from {}: {copies} transfers, {objects} objects, {bytes} bytes", field(of, "/owner"));
        let _ = match error {
            Some(error) => writeln!(out, "; {} retries, last error: {error}", field(of, "/retries")),
            None => writeln!(out),
        };
    }
    let idle = field(status, "/transfer_idle_seconds");
    if !matches!(idle.as_str(), "" | "0") {
        let _ = writeln!(out, "transfers have made no progress for {idle} s");
    }
    out
}

fn ring_table(ring: &Value) -> String {
    let mut rows = vec![vec!["PARTITION".to_owned(), "PRIMARIES".to_owned()]];
    for row in array(ring, "partitions") {
        let primaries: Vec<String> = array(row, "primaries").iter().map(text).collect();
        rows.push(vec![field(row, "/partition"), primaries.join(" ")]);
    }
    columns(&rows)
}

fn preference_table(key: &Value) -> String {
    let mut rows = vec![["ROLE", "NAME", "ID", "UP"].map(String::from).to_vec()];
    for (role, name) in [("primary", "primaries"), ("fallback", "fallbacks")] {
        for node in array(key, name) {
            rows.push(vec![role.to_owned(), field(node, "/name"), field(node, "/id"), field(node, "/up")]);
        }
    }
    format!("partition {}\n{}", field(key, "/partition"), columns(&rows))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn status_shows_members_hints_transfers_and_readiness() {
        let status = json!({
            "node": {"name": "a"}, "layout_version": 1, "partitions": 8, "replicas": 3, "ready": false,
            "reasons": ["1 of 3 nodes can be reached"], "partitions_filling": [1, 2],
            "hints": [{"target": "00ff", "count": 4, "bytes": 99}], "transfer_idle_seconds": 75,
            "transfers": [{"owner": "b", "copies": 3, "objects": 5, "bytes": 70, "retries": 2, "last_error": "it is down"}],
            "members": [{"name": "a", "id": "01", "state": "alive", "incarnation": 7, "zone": "", "version": "0.1.0",
                         "addresses": {"http": "h:1", "peer": "p:2"}}],
        });
        let table = status_table(&status);
        let copied = "from b: 3 transfers, 5 objects, 70 bytes; 2 retries, last error: it is down";
        let stalled = "no progress for 75 s";
        let parts = [
            "alive",
            "h:1",
            "not ready: 1 of 3",
            "hints held for 00ff: 4",
            "bootstrapping on this node: 2",
            "layout 1",
        ];
        for part in parts.into_iter().chain([copied, stalled]) {
            assert!(table.contains(part), "{part} in\n{table}");
        }
    }
}
