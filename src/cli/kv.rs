//! `dunlin put`, `get` and `delete`.

use super::login::LoginArgs;
use crate::client::{ClientError, Request, Response, StatusCode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use hyper::header::CONTENT_TYPE;
use serde_json::{Map, Value};
use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;

/// Where the first node of `dunlin dev` listens.
const DEFAULT_URL: &str = "http://127.0.0.1:8101";

/// How a command ended, as scripts see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// 0: done.
    Done,
    /// 1: the key has no value.
    NotFound,
    /// 2: the key has several values; nothing was printed to stdout.
    Siblings,
    /// 3: anything else.
    Failed,
}

/// What every command about a key takes.
#[derive(Debug, Clone, Args)]
pub struct Target {
    /// The key: its bytes as given, nothing is interpreted
    pub key: OsString,
    /// A node's HTTP address
    #[arg(long, env = "DUNLIN_URL", default_value = DEFAULT_URL)]
    pub url: String,
    /// Who asks.
    #[command(flatten)]
    pub login: LoginArgs,
    /// Replicas a read waits for, and a write without context asks first: 1..N, one, quorum, all
    #[arg(long)]
    pub r: Option<String>,
    /// Durable copies a write waits for: 1..N, one, quorum, all
    #[arg(long)]
    pub w: Option<String>,
    /// May other nodes stand in for replicas that cannot be reached: true, false
    #[arg(long)]
    pub sloppy: Option<String>,
    /// How long the cluster may take: 500ms, 2s
    #[arg(long)]
    pub timeout: Option<String>,
    /// Print a line of JSON instead: status, context, copies, and the value or the problem
    #[arg(long)]
    pub json: bool,
}

/// Write a value under a key
///
/// Exit status: 0 written, 2 refused because the key has too many values written apart, 3 any other failure.
#[derive(Debug, Clone, Args)]
pub struct PutArgs {
    /// Key and knobs.
    #[command(flatten)]
    pub target: Target,
    /// The value; - or nothing: read it from standard input
    #[arg(allow_hyphen_values = true)]
    pub value: Option<OsString>,
    /// Supersede only what this context covers, from an earlier answer [default: what there is]
    #[arg(long)]
    pub context: Option<String>,
    /// Content type stored with the value
    #[arg(long)]
    pub content_type: Option<String>,
    /// Time to live: 10m, 1h, 7d
    #[arg(long)]
    pub ttl: Option<String>,
}

/// Print a key's value: its bytes, and nothing else
///
/// Exit status: 0 printed, 1 the key has no value, 2 it has several, written apart (standard error has their ids and the
/// context that covers them), 3 any other failure.
#[derive(Debug, Clone, Args)]
pub struct GetArgs {
    /// Key and knobs.
    #[command(flatten)]
    pub target: Target,
    /// One of several values, by its id
    #[arg(long)]
    pub sibling: Option<String>,
    /// Which of several values to take: newest
    #[arg(long)]
    pub resolve: Option<String>,
}

/// Delete a key, whether or not it has a value
///
/// Exit status: 0 deleted, 3 any failure.
#[derive(Debug, Clone, Args)]
pub struct DeleteArgs {
    /// Key and knobs.
    #[command(flatten)]
    pub target: Target,
    /// Supersede only what this context covers, from an earlier answer [default: what there is]
    #[arg(long)]
    pub context: Option<String>,
}

/// Where a command writes. Tests hand in buffers.
pub struct Output<'a> {
    /// What was asked for.
    pub stdout: &'a mut dyn Write,
    /// Everything else.
    pub stderr: &'a mut dyn Write,
}

impl Exit {
    /// The exit status of the process.
    pub fn code(self) -> u8 {
        match self {
            Exit::Done => 0,
            Exit::NotFound => 1,
            Exit::Siblings => 2,
            Exit::Failed => 3,
        }
    }
}

/// Writes a value; `input` is read to its end if none is given. Fails only if output or input does.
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

/// Reads a value and writes its bytes, and nothing else, to stdout. Fails only if output does.
pub async fn get(args: &GetArgs, output: Output<'_>) -> io::Result<Exit> {
    let request = args.target.with_options(Request::get(args.target.key.as_bytes()));
    let request = with(request, "sibling", args.sibling.as_deref());
    let request = with(request, "resolve", args.resolve.as_deref());
    args.target.finish(request, output).await
}

/// Deletes a key. Fails only if output does.
pub async fn delete(args: &DeleteArgs, output: Output<'_>) -> io::Result<Exit> {
    let request = args.target.with_options(Request::delete(args.target.key.as_bytes()));
    args.target.finish(with_context(request, args.context.as_deref()), output).await
}

impl Target {
    fn with_options(&self, request: Request) -> Request {
        let knobs = [("r", &self.r), ("w", &self.w), ("sloppy", &self.sloppy), ("timeout", &self.timeout)];
        knobs.into_iter().fold(request, |request, (name, value)| with(request, name, value.as_deref()))
    }

    async fn send(&self, request: Request) -> Result<Response, ClientError> {
        self.login.client([self.url.as_str()])?.send(request).await
    }

    async fn finish(&self, request: Request, output: Output<'_>) -> io::Result<Exit> {
        let answer = self.send(request).await;
        match answer {
            Ok(answer) if self.json => {
                ignore_broken_pipe(writeln!(output.stdout, "{}", as_json(&answer)))?;
                Ok(exit_of(answer.status))
            }
            answer => finish(answer, output),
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

/// Prints an answer and says how the command ended; that stands also if nobody takes down what went wrong.
fn finish(answer: Result<Response, ClientError>, output: Output<'_>) -> io::Result<Exit> {
    let Output { stdout, stderr } = output;
    let answer = match answer {
        Ok(answer) => answer,
        Err(error) => {
            let _ = writeln!(stderr, "dunlin: {error}");
            return Ok(Exit::Failed);
        }
    };
    if answer.status.is_success() {
        ignore_broken_pipe(stdout.write_all(&answer.body).and_then(|()| stdout.flush()))?;
        return Ok(Exit::Done);
    }
    let problem = answer.json().unwrap_or_default();
    let text = |name: &str| problem.get(name).and_then(|text| text.as_str()).unwrap_or_default().to_owned();
    let (title, detail) = (text("title"), text("detail"));
    let _ = writeln!(stderr, "dunlin: {}: {title}: {detail}", answer.status.as_u16());
    if answer.status == StatusCode::CONFLICT {
        for sibling in problem.get("siblings").and_then(|list| list.as_array()).into_iter().flatten() {
            let _ = writeln!(stderr, "{}", summary(sibling));
        }
        let _ = writeln!(stderr, "context {}", answer.context().unwrap_or("unknown"));
    }
    Ok(exit_of(answer.status))
}

/// How a command ended does not depend on how much of its answer somebody wants to read (`| head`).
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

/// Named as in the results of a batch.
fn as_json(answer: &Response) -> Value {
    let mut told = Map::from_iter([("status".to_owned(), answer.status.as_u16().into())]);
    let headers = [
        ("context", "dunlin-context"),
        ("acks", "dunlin-acks"),
        ("hinted", "dunlin-hinted"),
        ("modified", "last-modified"),
        ("expires_at", "dunlin-expires-at"),
        ("content_type", "content-type"),
    ];
    for (name, header) in headers {
        told.extend(answer.header(header).map(|text| (name.to_owned(), text.into())));
    }
    if answer.status.is_client_error() || answer.status.is_server_error() {
        told.remove("content_type");
        told.insert("problem".into(), answer.json().unwrap_or_default());
    } else if answer.status == StatusCode::OK {
        let (name, value) = match std::str::from_utf8(&answer.body) {
            Ok(text) => ("value", text.to_owned()),
            Err(_) => ("value_b64", STANDARD.encode(&answer.body)),
        };
        told.insert(name.into(), value.into());
    }
    Value::Object(told)
}

/// One line about one of several values.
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

    fn ended(status: u16, body: &str) -> (Exit, String, String) {
        let mut headers = HeaderMap::new();
        headers.insert("dunlin-context", "abc".parse().unwrap());
        let status = StatusCode::from_u16(status).unwrap();
        let answer = Response { status, headers, body: Bytes::copy_from_slice(body.as_bytes()) };
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        let exit = finish(Ok(answer), Output { stdout: &mut stdout, stderr: &mut stderr }).unwrap();
        (exit, String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
    }

    #[test]
    fn exit_statuses_tell_scripts_what_happened() {
        assert_eq!(ended(200, "bytes"), (Exit::Done, "bytes".into(), String::new()));
        let (exit, stdout, stderr) = ended(404, r#"{"title":"Not found","detail":"no value"}"#);
        assert_eq!((exit.code(), stdout.as_str(), stderr.as_str()), (1, "", "dunlin: 404: Not found: no value\n"));
        assert_eq!(ended(503, "").0.code(), 3);
        assert_eq!(Exit::Done.code(), 0);
    }

    #[test]
    fn siblings_are_summed_up_on_stderr() {
        let body = r#"{"title":"t","detail":"d","siblings":[{"id":"a-1","size":3,"node":null}]}"#;
        let (exit, stdout, stderr) = ended(409, body);
        assert_eq!((exit.code(), stdout.as_str()), (2, ""));
        assert!(stderr.contains("sibling a-1 - node - 3 bytes -\ncontext abc\n"), "{stderr}");
    }

    #[test]
    fn json_has_the_value_or_the_problem() {
        let answer = |status, body: &'static [u8]| {
            let headers = HeaderMap::from_iter([("dunlin-context".parse().unwrap(), "abc".parse().unwrap())]);
            as_json(&Response { status, headers, body: Bytes::from_static(body) })
        };
        let (ok, created) = (StatusCode::OK, StatusCode::CREATED);
        assert_eq!(answer(ok, b"v"), serde_json::json!({"status": 200, "context": "abc", "value": "v"}));
        assert_eq!(answer(ok, b"\xff")["value_b64"], "/w==");
        assert_eq!(answer(created, b""), serde_json::json!({"status": 201, "context": "abc"}));
        assert_eq!(answer(StatusCode::CONFLICT, b"{\"code\":\"siblings\"}")["problem"]["code"], "siblings");
    }

    #[test]
    fn a_value_may_begin_with_a_hyphen() {
        let line = Line::<PutArgs>::parse_from(["put", "k", "-1", "--w", "all"]);
        assert_eq!((line.args.value, line.args.target.w.as_deref()), (Some("-1".into()), Some("all")));
        assert!(Line::<GetArgs>::try_parse_from(["get"]).is_err());
        assert_eq!(Line::<DeleteArgs>::parse_from(["delete", "k", "--url", "http://a"]).args.target.url, "http://a");
    }
}
