//! `dunlin put`, `get` and `delete`.

use crate::cli::remote::DEFAULT_URL;
use crate::cli::remote::login::LoginArgs;
use crate::client::{ClientError, Request, Response, StatusCode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use hyper::header::CONTENT_TYPE;
use serde_json::{Map, Value};
use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;

/// The exit status of a data command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Status 0: success.
    Done,
    /// Status 1: the key has no value.
    NotFound,
    /// Status 2: the key has siblings. No value was printed.
    Siblings,
    /// Status 3: any other failure.
    Failed,
}

/// Arguments shared by the single-key commands.
#[derive(Debug, Clone, Args)]
pub struct Target {
    /// Key, taken literally (no percent-decoding)
    pub key: OsString,
    /// URL of any node
    #[arg(long, env = "DUNLIN_URL", default_value = DEFAULT_URL)]
    pub url: String,
    /// Credentials and TLS options.
    #[command(flatten)]
    pub login: LoginArgs,
    /// Read quorum, also for the read before a write without context: 1..N, one, quorum or all
    #[arg(long)]
    pub r: Option<String>,
    /// Write quorum: 1..N, one, quorum or all
    #[arg(long)]
    pub w: Option<String>,
    /// Allow fallback nodes to replace unreachable replicas: true or false
    #[arg(long)]
    pub sloppy: Option<String>,
    /// Server-side request timeout, e.g. 500ms or 2s
    #[arg(long)]
    pub timeout: Option<String>,
    /// Print one line of JSON with the status, context, acknowledgements, and the value or error
    #[arg(long)]
    pub json: bool,
}

/// Write a value to a key
///
/// Exit status: 0 success, 2 the key has too many siblings, 3 any other failure.
#[derive(Debug, Clone, Args)]
pub struct PutArgs {
    /// The key and the request options.
    #[command(flatten)]
    pub target: Target,
    /// Value; omit it or pass - to read from standard input
    #[arg(allow_hyphen_values = true)]
    pub value: Option<OsString>,
    /// Replace only the versions covered by this context from an earlier response [default: all current versions]
    #[arg(long)]
    pub context: Option<String>,
    /// Content type to store with the value
    #[arg(long)]
    pub content_type: Option<String>,
    /// Time to live, e.g. 10m, 1h or 7d, or none to override the namespace's default
    #[arg(long)]
    pub ttl: Option<String>,
}

/// Print the value of a key
///
/// Writes the raw bytes to standard output. Of racing writes without a context, the newest is printed. If the key has
/// other siblings (concurrent values), prints their ids and context to standard error instead.
///
/// Exit status: 0 success, 1 not found, 2 siblings, 3 any other failure.
#[derive(Debug, Clone, Args)]
pub struct GetArgs {
    /// The key and the request options.
    #[command(flatten)]
    pub target: Target,
    /// Print the sibling with this id
    #[arg(long)]
    pub sibling: Option<String>,
    /// Choose among siblings automatically: newest
    #[arg(long)]
    pub resolve: Option<String>,
}

/// Delete a key
///
/// Exit status: 0 success (also if the key did not exist), 3 failure.
#[derive(Debug, Clone, Args)]
pub struct DeleteArgs {
    /// The key and the request options.
    #[command(flatten)]
    pub target: Target,
    /// Delete only the versions covered by this context from an earlier response [default: all current versions]
    #[arg(long)]
    pub context: Option<String>,
}

/// The output streams of a command. Tests substitute buffers.
pub struct Output<'a> {
    /// Receives the result.
    pub stdout: &'a mut dyn Write,
    /// Receives errors and diagnostics.
    pub stderr: &'a mut dyn Write,
}

impl Exit {
    /// Returns the numeric exit status.
    pub fn code(self) -> u8 {
        match self {
            Exit::Done => 0,
            Exit::NotFound => 1,
            Exit::Siblings => 2,
            Exit::Failed => 3,
        }
    }
}

/// Writes a value, reading it from `input` if `args` has none. Returns `Err` only if local I/O fails.
pub async fn put(args: &PutArgs, input: &mut (dyn Read + Send), output: Output<'_>) -> io::Result<Exit> {
    let value = match args.value.as_deref() {
        Some(value) if value != "-" => value.as_bytes().to_vec(),
        _ => {
            let mut value = Vec::new();
            input.read_to_end(&mut value)?;
            value
        }
    };
    let request = args.target.with_options(Request::put(args.target.key.as_bytes(), value));
    let request = with_context(request, args.context.as_deref());
    let request = with(request, "ttl", args.ttl.as_deref());
    let request = match &args.content_type {
        Some(content_type) => request.header(CONTENT_TYPE, content_type),
        None => request,
    };
    args.target.finish(request, output).await
}

/// Reads a value and writes its raw bytes to stdout. Returns `Err` only if writing the output fails.
pub async fn get(args: &GetArgs, output: Output<'_>) -> io::Result<Exit> {
    let request = args.target.with_options(Request::get(args.target.key.as_bytes()));
    let request = with(request, "sibling", args.sibling.as_deref());
    let request = with(request, "resolve", args.resolve.as_deref());
    args.target.finish(request, output).await
}

/// Deletes a key. Returns `Err` only if writing the output fails.
pub async fn delete(args: &DeleteArgs, output: Output<'_>) -> io::Result<Exit> {
    let request = args.target.with_options(Request::delete(args.target.key.as_bytes()));
    args.target.finish(with_context(request, args.context.as_deref()), output).await
}

impl Target {
    fn with_options(&self, request: Request) -> Request {
        let options = [("r", &self.r), ("w", &self.w), ("sloppy", &self.sloppy), ("timeout", &self.timeout)];
        options.into_iter().fold(request, |request, (name, value)| with(request, name, value.as_deref()))
    }

    async fn send(&self, request: Request) -> Result<Response, ClientError> {
        self.login.client([self.url.as_str()])?.send(request).await
    }

    async fn finish(&self, request: Request, output: Output<'_>) -> io::Result<Exit> {
        let response = self.send(request).await;
        match response {
            Ok(response) if self.json => {
                ignore_broken_pipe(writeln!(output.stdout, "{}", as_json(&response)))?;
                Ok(exit_of(response.status))
            }
            response => finish(response, output),
        }
    }
}

fn with(request: Request, name: &str, value: Option<&str>) -> Request {
    match value {
        Some(value) => request.query(name, value),
        None => request,
    }
}

fn with_context(request: Request, context: Option<&str>) -> Request {
    match context {
        Some(context) => request.context(context),
        None => request,
    }
}

/// Prints a response and returns the exit status. A failure to write to stderr does not change the status.
fn finish(response: Result<Response, ClientError>, output: Output<'_>) -> io::Result<Exit> {
    let Output { stdout, stderr } = output;
    let response = match response {
        Ok(response) => response,
        Err(error) => {
            let _ = writeln!(stderr, "dunlin: {error}");
            return Ok(Exit::Failed);
        }
    };
    if response.status.is_success() {
        ignore_broken_pipe(stdout.write_all(&response.body).and_then(|()| stdout.flush()))?;
        return Ok(Exit::Done);
    }
    let problem = response.json().unwrap_or_default();
    let text = |name: &str| problem.get(name).and_then(|text| text.as_str()).unwrap_or_default().to_owned();
    let (title, detail) = (text("title"), text("detail"));
    let _ = writeln!(stderr, "dunlin: {}: {title}: {detail}", response.status.as_u16());
    if response.status == StatusCode::CONFLICT {
        for sibling in problem.get("siblings").and_then(|list| list.as_array()).into_iter().flatten() {
            let _ = writeln!(stderr, "{}", summary(sibling));
        }
        let _ = writeln!(stderr, "context {}", response.context().unwrap_or("unknown"));
    }
    Ok(exit_of(response.status))
}

/// Treats a closed pipe, as in `dunlin get | head`, as success.
fn ignore_broken_pipe(written: io::Result<()>) -> io::Result<()> {
    match written {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

fn exit_of(status: StatusCode) -> Exit {
    match status {
        StatusCode::NOT_FOUND => Exit::NotFound,
        StatusCode::CONFLICT => Exit::Siblings,
        status if status.is_success() => Exit::Done,
        _ => Exit::Failed,
    }
}

/// Converts a response to JSON, with the same field names as a batch result.
fn as_json(response: &Response) -> Value {
    let mut fields = Map::from_iter([("status".to_owned(), response.status.as_u16().into())]);
    let headers = [
        ("context", "dunlin-context"),
        ("acks", "dunlin-acks"),
        ("hinted", "dunlin-hinted"),
        ("modified", "last-modified"),
        ("expires_at", "dunlin-expires-at"),
        ("content_type", "content-type"),
    ];
    for (name, header) in headers {
        fields.extend(response.header(header).map(|text| (name.to_owned(), text.into())));
    }
    let siblings = response.header("dunlin-siblings").and_then(|count| count.parse::<u64>().ok());
    fields.extend(siblings.map(|count| ("siblings".to_owned(), count.into())));
    if response.status.is_client_error() || response.status.is_server_error() {
        fields.remove("content_type");
        fields.insert("problem".into(), response.json().unwrap_or_default());
    } else if response.status == StatusCode::OK {
        let (name, value) = match std::str::from_utf8(&response.body) {
            Ok(text) => ("value", text.to_owned()),
            Err(_) => ("value_b64", STANDARD.encode(&response.body)),
        };
        fields.insert(name.into(), value.into());
    }
    Value::Object(fields)
}

/// Formats a one-line summary of a sibling.
fn summary(sibling: &Value) -> String {
    let text = |name: &str| sibling.get(name).and_then(|text| text.as_str()).unwrap_or("-").to_owned();
    let size = sibling.get("size").and_then(|size| size.as_u64()).unwrap_or_default();
    let (id, modified, node) = (text("id"), text("modified"), text("node"));
    format!("sibling {id} {modified} node {node} {size} bytes {}", text("content_type"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use clap::Parser;
    use hyper::HeaderMap;

    #[derive(Debug, Parser)]
    struct Line<A: Args> {
        #[command(flatten)]
        args: A,
    }

    fn finished(status: u16, body: &str) -> (Exit, String, String) {
        let mut headers = HeaderMap::new();
        headers.insert("dunlin-context", "abc".parse().unwrap());
        let status = StatusCode::from_u16(status).unwrap();
        let response = Response { status, headers, body: Bytes::copy_from_slice(body.as_bytes()) };
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        let exit = finish(Ok(response), Output { stdout: &mut stdout, stderr: &mut stderr }).unwrap();
        (exit, String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
    }

    #[test]
    fn http_status_maps_to_exit_status() {
        assert_eq!(finished(200, "bytes"), (Exit::Done, "bytes".into(), String::new()));
        let (exit, stdout, stderr) = finished(404, r#"{"title":"Not found","detail":"no value"}"#);
        assert_eq!((exit.code(), stdout.as_str(), stderr.as_str()), (1, "", "dunlin: 404: Not found: no value\n"));
        assert_eq!(finished(503, "").0.code(), 3);
        assert_eq!(Exit::Done.code(), 0);
    }

    #[test]
    fn siblings_are_listed_on_stderr() {
        let body = r#"{"title":"t","detail":"d","siblings":[{"id":"a-1","size":3,"node":null}]}"#;
        let (exit, stdout, stderr) = finished(409, body);
        assert_eq!((exit.code(), stdout.as_str()), (2, ""));
        assert!(stderr.contains("sibling a-1 - node - 3 bytes -\ncontext abc\n"), "{stderr}");
    }

    #[test]
    fn json_output_contains_the_value_or_the_error() {
        let response = |status, body: &'static [u8]| {
            let headers = HeaderMap::from_iter([("dunlin-context".parse().unwrap(), "abc".parse().unwrap())]);
            as_json(&Response { status, headers, body: Bytes::from_static(body) })
        };
        let (ok, created) = (StatusCode::OK, StatusCode::CREATED);
        assert_eq!(response(ok, b"v"), serde_json::json!({"status": 200, "context": "abc", "value": "v"}));
        assert_eq!(response(ok, b"\xff")["value_b64"], "/w==");
        assert_eq!(response(created, b""), serde_json::json!({"status": 201, "context": "abc"}));
        assert_eq!(response(StatusCode::CONFLICT, b"{\"code\":\"siblings\"}")["problem"]["code"], "siblings");
    }

    #[test]
    fn value_may_start_with_a_hyphen() {
        let line = Line::<PutArgs>::parse_from(["put", "k", "-1", "--w", "all"]);
        assert_eq!((line.args.value, line.args.target.w.as_deref()), (Some("-1".into()), Some("all")));
        assert!(Line::<GetArgs>::try_parse_from(["get"]).is_err());
        assert_eq!(Line::<DeleteArgs>::parse_from(["delete", "k", "--url", "http://a"]).args.target.url, "http://a");
    }
}
