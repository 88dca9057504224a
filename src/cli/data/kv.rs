//! `dunlin put`, `post`, `patch`, `get` and `delete`.

use super::files::{self, Sender, TransferError, argument_or_input};
use super::prefix;
use super::session::Session;
use crate::process::paths::with_path;
use crate::process::{escape, terminal};
use crate::remote::connection::{ConnectionArgs, Nodes};
use crate::remote::idempotency::IdempotencyArgs;
use crate::remote::quorum::QuorumArgs;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use dunlin_api::{ProblemDetails, Sibling, header};
use dunlin_client::{
    ClientError, HeaderMap, Problem, Request, RequestError, Response, ResponseBody, StatusCode, Upload, UploadOptions,
};
use dunlin_host::text::decoded;
use dunlin_model::base::limits::MAX_INLINE_VALUE_BYTES;
use hyper::header::{CONTENT_TYPE, IF_MATCH, IF_NONE_MATCH, LAST_MODIFIED, RANGE};
use serde_json::{Map, Value, json};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Maximum size in bytes of a value that `--json` prints. As in the API, a larger one has `size` and `truncated` instead.
const MAX_JSON_VALUE_BYTES: u64 = 1 << 20;

/// Maximum size in bytes of the value of `post`, which is held in memory.
const MAX_POSTED_BYTES: usize = 128 << 20;

/// The exit status of a data command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Status 0: success.
    Done = 0,
    /// Status 1: the key has no value.
    NotFound = 1,
    /// Status 2: the key has siblings. No value was printed.
    Siblings = 2,
    /// Status 3: any other failure.
    Failed = 3,
}

/// Arguments shared by the single-key commands.
#[derive(Debug, Clone, Args)]
pub struct Target {
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(flatten)]
    quorum: QuorumArgs,
    /// Print one line of JSON with the status, context or revision, acknowledgements, and the value or error
    #[arg(long)]
    pub json: bool,
}

/// The condition of a write.
#[derive(Debug, Clone, Args)]
#[group(multiple = false)]
struct ConditionArgs {
    /// Fail if the key has a value
    #[arg(long)]
    if_absent: bool,
    /// Fail if the key has no value
    #[arg(long)]
    if_present: bool,
    /// Fail if the key has changed since the response with this context, which --json prints
    #[arg(long, value_name = "CONTEXT", allow_hyphen_values = true, value_parser = NonEmptyStringValueParser::new())]
    if_match: Option<String>,
}

/// Write a value to a key
///
/// Exit status: 0 success, 2 the key has too many siblings, 3 a false condition or any other failure.
#[derive(Debug, Clone, Args)]
pub struct PutArgs {
    /// Key, taken literally (no percent-decoding)
    key: OsString,
    /// The connection and the request options.
    #[command(flatten)]
    pub target: Target,
    /// Value; omit it or pass - to read from standard input. Put -- before a value that looks like an option
    #[arg(allow_negative_numbers = true)]
    pub value: Option<OsString>,
    /// Read the value from this file, which may have any size. Repeating an interrupted command resumes the upload
    #[arg(long, short, value_name = "FILE", conflicts_with = "value")]
    pub file: Option<PathBuf>,
    /// Replace only the versions covered by this context from an earlier response [default: all current versions]
    #[arg(long)]
    pub context: Option<String>,
    /// Content type to store with the value
    #[arg(long)]
    pub content_type: Option<String>,
    /// Time to live, e.g. 10m, 1h or 7d; none to override the namespace's default; or keep for the current expiry
    #[arg(long)]
    pub ttl: Option<String>,
    #[command(flatten)]
    condition: ConditionArgs,
    #[command(flatten)]
    idempotency: IdempotencyArgs,
}

/// Write a value under a new key that sorts by time, and print the key
///
/// The key is the prefix followed by a UUIDv7. The value is held in memory, and sent in one request. It can have 128 MiB.
///
/// Exit status: 0 success, 3 failure.
#[derive(Debug, Clone, Args)]
pub(crate) struct PostArgs {
    /// Prefix of the key, taken literally, e.g. chat/lobby/
    prefix: OsString,
    #[command(flatten)]
    target: Target,
    /// Value; omit it or pass - to read from standard input. Put -- before a value that looks like an option
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Content type to store with the value
    #[arg(long)]
    content_type: Option<String>,
    /// Time to live, e.g. 10m, 1h or 7d, or none to override the namespace's default
    #[arg(long)]
    ttl: Option<String>,
}

/// Change a part of a JSON value, and print the new value
///
/// Exit status: 0 success, 1 not found, 2 siblings, 3 a failed test or any other failure.
#[derive(Debug, Clone, Args)]
pub(crate) struct PatchArgs {
    /// Key, taken literally (no percent-decoding)
    key: OsString,
    #[command(flatten)]
    target: Target,
    /// An object (JSON Merge Patch) or an array (JSON Patch); omit it or pass - to read from standard input
    patch: Option<OsString>,
    /// New time to live, e.g. 10m, 1h or 7d, or none [default: keep the expiry]
    #[arg(long)]
    ttl: Option<String>,
    /// Fail if the key has changed since the response with this context, which --json prints
    #[arg(long, value_name = "CONTEXT", allow_hyphen_values = true, value_parser = NonEmptyStringValueParser::new())]
    if_match: Option<String>,
    #[command(flatten)]
    idempotency: IdempotencyArgs,
}

/// Print the value of a key
///
/// Writes the raw bytes to standard output. Of racing writes without a context, the newest is printed. If the key has
/// other siblings (concurrent values), prints their ids and context to standard error instead.
///
/// A terminal gets only the size of a value that is binary or larger than 64 KiB, unless you pass `--output -`.
///
/// Exit status: 0 success, 1 not found, 2 siblings, 3 any other failure.
#[derive(Debug, Clone, Args)]
pub struct GetArgs {
    /// Key, taken literally (no percent-decoding)
    key: OsString,
    /// The connection and the request options.
    #[command(flatten)]
    pub target: Target,
    /// Write the value to this file, which appears once it is complete. Repeating an interrupted command resumes the
    /// download from FILE.partial
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Print the sibling with this id
    #[arg(long)]
    pub sibling: Option<String>,
    /// Choose among siblings automatically: newest
    #[arg(long)]
    pub resolve: Option<String>,
}

/// Delete a key, or all keys with a prefix
///
/// Deleting a prefix is not atomic, and a key that is written meanwhile may remain. If the command is interrupted, run it
/// again.
///
/// Exit status: 0 success (also if the key did not exist), 3 failure.
#[derive(Debug, Clone, Args)]
pub struct DeleteArgs {
    /// Key, taken literally (no percent-decoding)
    #[arg(required_unless_present = "prefix")]
    key: Option<OsString>,
    /// Delete all keys with this prefix, taken literally. Shows their number and asks first
    #[arg(long, conflicts_with_all = ["key", "context", "ConditionArgs", "idempotency_key"])]
    prefix: Option<OsString>,
    /// With --prefix, do not ask
    #[arg(long, short)]
    yes: bool,
    /// With --prefix, only print the number of keys that would be deleted
    #[arg(long, requires = "prefix", conflicts_with = "key")]
    dry_run: bool,
    #[command(flatten)]
    condition: ConditionArgs,
    #[command(flatten)]
    idempotency: IdempotencyArgs,
    /// The connection and the request options.
    #[command(flatten)]
    pub target: Target,
    /// Delete only the versions covered by this context from an earlier response [default: all current versions]
    #[arg(long)]
    pub context: Option<String>,
}

/// The kind of file that standard output is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// A terminal, which cannot show every value.
    Terminal,
    /// A file or a pipe.
    Redirected,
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
        self as u8
    }
}

/// Writes a value, reading it from `input` if `args` has none. Returns `Err` only if local I/O fails.
pub async fn put(args: &PutArgs, input: &mut (dyn Read + Send), output: Output<'_>) -> io::Result<Exit> {
    if let Some(value) = args.value.as_deref().filter(|value| *value != "-") {
        return put_whole(args, value.as_bytes().to_vec(), output).await;
    }
    let path = args.file.as_deref().filter(|path| *path != Path::new("-"));
    let named = |error| with_path(path.unwrap_or(Path::new("standard input")), &error);
    let file = path.map(File::open).transpose().map_err(named)?;
    let mut reader = file.as_ref();
    let input: &mut dyn Read = match &mut reader {
        Some(file) => file,
        None => input,
    };
    let first = files::read_part(input).map_err(named)?;
    if (first.len() as u64) < Upload::part_size(0) {
        return put_whole(args, first, output).await;
    }
    if args.idempotency.key().is_some() {
        return Err(io::Error::other("a value of this size is sent in parts, and takes no --idempotency-key"));
    }
    let target = &args.target;
    let cluster = files::connect(&target.connection).await?;
    let sender = Sender {
        cluster: &cluster,
        key: args.key.as_bytes(),
        options: UploadOptions { content_type: args.content_type.clone(), ttl: args.ttl.clone(), ..Default::default() },
        customize: &|request| {
            with_context(args.condition.add_to(target.with_options(request)), args.context.as_deref())
        },
    };
    let sent = match file.as_ref().filter(|file| file.metadata().is_ok_and(|metadata| metadata.is_file())) {
        Some(file) => {
            drop(first);
            sender.send_file(file, output.stderr).await
        }
        None => sender.send_stream(first, input).await,
    };
    match sent {
        Ok(response) => target.report(Ok(response), output),
        Err(TransferError::Remote(error)) => target.report_failure(error, output),
        Err(TransferError::Local(error)) => Err(named(error)),
    }
}

async fn put_whole(args: &PutArgs, value: Vec<u8>, output: Output<'_>) -> io::Result<Exit> {
    let request = args.target.with_options(Request::put(args.key.as_bytes(), value));
    let request = with_context(args.condition.add_to(request), args.context.as_deref());
    let request = with(request, "ttl", args.ttl.as_deref());
    let request = match &args.content_type {
        Some(content_type) => request.header(CONTENT_TYPE, content_type),
        None => request,
    };
    args.target.finish(request, &args.idempotency, output).await
}

/// Writes a value under a generated key, and prints the key. Returns `Err` if local I/O fails.
pub(super) async fn post(args: &PostArgs, input: &mut dyn Read, output: Output<'_>) -> io::Result<Exit> {
    let value = argument_or_input(args.value.as_ref(), input, MAX_POSTED_BYTES)?;
    let target = &args.target;
    let mut request = with(Request::post(args.prefix.as_bytes(), value), "ttl", args.ttl.as_deref());
    if let Some(content_type) = &args.content_type {
        request = request.header(CONTENT_TYPE, content_type);
    }
    match async { target.nodes()?.send(target.with_options(request)).await }.await {
        Ok(response) if response.status.is_success() && !target.json => {
            let key = response.generated_key().map_err(io::Error::other)?;
            ignore_broken_pipe(writeln!(output.stdout, "{}", escape::field(&key)))
        }
        response => target.report(response, output),
    }
}

/// Applies a patch, and prints the new value. Returns `Err` if local I/O fails.
pub(super) async fn patch(args: &PatchArgs, input: &mut dyn Read, output: Output<'_>) -> io::Result<Exit> {
    let patch = argument_or_input(args.patch.as_ref(), decoded(input, None), MAX_INLINE_VALUE_BYTES)?;
    let request = Request::patch(args.key.as_bytes(), patch);
    let condition = ConditionArgs { if_absent: false, if_present: false, if_match: args.if_match.clone() };
    let request = with(condition.add_to(request), "ttl", args.ttl.as_deref());
    args.target.finish(args.target.with_options(request), &args.idempotency, output).await
}

/// Reads a value and writes its raw bytes to stdout. Returns `Err` only if writing the output fails.
pub async fn get(args: &GetArgs, destination: Destination, output: Output<'_>) -> io::Result<Exit> {
    let request = args.target.with_options(Request::get(args.key.as_bytes()));
    let request = with(request, "sibling", args.sibling.as_deref());
    let request = with(request, "resolve", args.resolve.as_deref());
    let target = &args.target;
    let is_filtered = destination == Destination::Terminal && !target.json && args.output.is_none();
    let opened = match (target.nodes(), args.output.as_deref().filter(|path| *path != Path::new("-"))) {
        (Ok(nodes), Some(path)) => return get_file(target, &nodes, request, path, output).await,
        (Ok(nodes), None) => nodes.open(request).await,
        (Err(error), _) => Err(error),
    };
    match opened {
        Ok((response, body)) if response.status.is_success() && is_filtered => {
            print_on_terminal(&response, body, output).await
        }
        Ok((response, body)) if response.status.is_success() => print_value(target, response, body, output).await,
        failed => target.report(failed.map(|(response, _)| response), output),
    }
}

async fn print_on_terminal(response: &Response, mut body: ResponseBody, output: Output<'_>) -> io::Result<Exit> {
    let too_long = terminal::summary_by_length(response);
    let mut value = Vec::new();
    while too_long.is_none()
        && let Some(bytes) = next_bytes(&mut body).await?
    {
        value.extend(bytes);
    }
    match too_long.or_else(|| terminal::summary(&value)) {
        Some(summary) => writeln!(output.stderr, "{summary}; redirect the output, or pass --output FILE")?,
        None => output.stdout.write_all(&value)?,
    }
    output.stdout.flush().map(|()| Exit::Done)
}

async fn print_value(
    target: &Target,
    response: Response,
    mut body: ResponseBody,
    output: Output<'_>,
) -> io::Result<Exit> {
    let size = response.header("content-length").and_then(|length| length.parse::<u64>().ok());
    if let Some(size) = size.filter(|size| target.json && *size > MAX_JSON_VALUE_BYTES) {
        return print_without_value(&response, [("size", size.into()), ("truncated", true.into())], output.stdout);
    }
    let mut value = Vec::new();
    while let Some(bytes) = next_bytes(&mut body).await? {
        let written = if target.json { value.write_all(&bytes) } else { output.stdout.write_all(&bytes) };
        if written.is_err() {
            return ignore_broken_pipe(written);
        }
    }
    target.report(Ok(Response { body: value.into(), ..response }), output)
}

async fn next_bytes(body: &mut ResponseBody) -> io::Result<Option<bytes::Bytes>> {
    body.next().await.map_err(|error| io::Error::other(format!("the value is cut off: {error}")))
}

async fn get_file(
    target: &Target,
    nodes: &Nodes,
    request: Request,
    path: &Path,
    output: Output<'_>,
) -> io::Result<Exit> {
    // This request is not retried, so that a wrong URL is reported at once. It also lists any siblings.
    match nodes.open(request.clone().header(RANGE, "bytes=0-0")).await {
        Ok((response, _)) if response.status.is_success() || response.status == StatusCode::RANGE_NOT_SATISFIABLE => {}
        failed => return target.report(failed.map(|(response, _)| response), output),
    }
    match files::receive_file(&files::connect(&target.connection).await?, request, path, output.stderr).await {
        Ok(download) if target.json => {
            let fields = [("status", 200.into()), ("size", download.position().size.into())];
            print_without_value(download.response(), fields, output.stdout)
        }
        Ok(_) => Ok(Exit::Done),
        Err(TransferError::Remote(error)) => target.report_failure(error, output),
        Err(TransferError::Local(error)) => Err(with_path(path, &error)),
    }
}

/// Prints the JSON form of a response whose value was not kept, with further `fields`.
fn print_without_value(response: &Response, fields: [(&str, Value); 2], stdout: &mut dyn Write) -> io::Result<Exit> {
    let mut printed = as_json(response).as_object().cloned().unwrap_or_default();
    printed.remove("value");
    printed.extend(fields.map(|(name, value)| (name.to_owned(), value)));
    ignore_broken_pipe(writeln!(stdout, "{}", Value::Object(printed)))
}

/// Deletes a key or a prefix. Returns `Err` if writing the output fails, or if the prefix was not deleted completely.
pub async fn delete(args: &DeleteArgs, output: Output<'_>) -> io::Result<Exit> {
    let target = &args.target;
    if let Some(prefix) = &args.prefix {
        let count = delete_prefix(args, prefix.as_bytes()).await.map_err(io::Error::other)?;
        let (field, verb) = if args.dry_run { ("would_delete", "would delete") } else { ("deleted", "deleted") };
        let line =
            if target.json { json!({field: count}).to_string() } else { format!("{verb} {}", prefix::keys(count)) };
        return ignore_broken_pipe(writeln!(output.stdout, "{line}"));
    }
    let request = target.with_options(Request::delete(args.key.as_deref().unwrap_or_default().as_bytes()));
    target
        .finish(with_context(args.condition.add_to(request), args.context.as_deref()), &args.idempotency, output)
        .await
}

async fn delete_prefix(DeleteArgs { target, yes, dry_run, .. }: &DeleteArgs, prefix: &[u8]) -> anyhow::Result<u64> {
    anyhow::ensure!(!prefix.is_empty(), "--prefix must not be empty, because that would delete all keys");
    let session = Session::new(target.connection.clone(), target.quorum.timeout.clone())?;
    let parameters = Vec::from_iter(target.quorum.parameters());
    let count = prefix::count(&session, prefix, &parameters).await?;
    if count == 0 || *dry_run {
        return Ok(count);
    }
    if !yes {
        prefix::confirm(prefix, count)?;
    }
    prefix::delete(session.cluster().await?, prefix, &parameters, count).await
}

impl ConditionArgs {
    fn add_to(&self, request: Request) -> Request {
        match self.if_match.as_deref() {
            Some("*") => request.header(IF_MATCH, "*"),
            Some(context) => request.header(IF_MATCH, &format!("\"{}\"", context.trim_matches('"'))),
            None if self.if_present => request.header(IF_MATCH, "*"),
            None if self.if_absent => request.header(IF_NONE_MATCH, "*"),
            None => request,
        }
    }
}

impl Target {
    fn with_options(&self, request: Request) -> Request {
        request.queries(self.quorum.parameters())
    }

    fn nodes(&self) -> Result<Nodes, ClientError> {
        self.connection.client().map(Nodes::new)
    }

    async fn finish(&self, request: Request, idempotency: &IdempotencyArgs, output: Output<'_>) -> io::Result<Exit> {
        let Some(key) = idempotency.key() else {
            return self.report(async { self.nodes()?.send(request).await }.await, output);
        };
        let cluster = self.connection.connect_for(&self.quorum).await.map_err(io::Error::other)?;
        let sent = cluster.send(request.idempotency_key(key)).await;
        let is_absent = matches!(&sent, Err(RequestError::Refused(problem)) if problem.code == "not_found");
        match sent {
            Ok(response) => self.report(Ok(response), output),
            Err(error) => self.report_failure(error, output).map(|exit| if is_absent { Exit::NotFound } else { exit }),
        }
    }

    /// Prints the failure of a transfer like that of a single request.
    fn report_failure(&self, error: RequestError, output: Output<'_>) -> io::Result<Exit> {
        let RequestError::Refused(Problem { status, code, detail }) = error else {
            return Err(io::Error::other(error));
        };
        let body =
            json!({"status": status.as_u16(), "title": status.canonical_reason(), "code": code, "detail": detail});
        self.report(Ok(Response { status, headers: HeaderMap::new(), body: body.to_string().into() }), output)
    }

    fn report(&self, response: Result<Response, ClientError>, output: Output<'_>) -> io::Result<Exit> {
        match response {
            Ok(response) if self.json => {
                ignore_broken_pipe(writeln!(output.stdout, "{}", as_json(&response)))?;
                Ok(exit_of(&response))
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
        return ignore_broken_pipe(stdout.write_all(&response.body).and_then(|()| stdout.flush()));
    }
    let ProblemDetails { title, detail, siblings, .. } = response.problem().unwrap_or_default();
    let _ = writeln!(stderr, "dunlin: {}: {title}: {}", response.status.as_u16(), escape::line(detail));
    if response.status == StatusCode::PRECONDITION_REQUIRED {
        let _ = writeln!(stderr, "pass --context with the context that `dunlin get --json` prints, or a condition");
    }
    if exit_of(&response) == Exit::Siblings {
        for sibling in siblings.iter().flatten() {
            let _ = writeln!(stderr, "{}", escape::line(summary(sibling)));
        }
        let _ = writeln!(stderr, "context {}", response.context().unwrap_or("unknown"));
    }
    Ok(exit_of(&response))
}

/// Treats a closed pipe, as in `dunlin get | head`, as success.
pub(super) fn ignore_broken_pipe(written: io::Result<()>) -> io::Result<Exit> {
    match written {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Exit::Done),
        written => written.map(|()| Exit::Done),
    }
}

fn exit_of(response: &Response) -> Exit {
    match response.status {
        // The 404 of an upload or an endpoint has no context.
        StatusCode::NOT_FOUND if response.context().is_some() => Exit::NotFound,
        StatusCode::CONFLICT if response.code().as_deref() == Some("siblings") => Exit::Siblings,
        status if status.is_success() => Exit::Done,
        _ => Exit::Failed,
    }
}

/// Converts a response to JSON, with the same field names as a batch result.
fn as_json(response: &Response) -> Value {
    let mut fields = Map::from_iter([("status".to_owned(), response.status.as_u16().into())]);
    let headers = [
        ("context", header::CONTEXT),
        ("acks", header::ACKS),
        ("hinted", header::HINTED),
        ("modified", LAST_MODIFIED),
        ("expires_at", header::EXPIRES_AT),
        ("content_type", CONTENT_TYPE),
    ];
    for (name, header) in headers {
        fields.extend(response.header(header).map(|text| (name.to_owned(), text.into())));
    }
    for (name, header) in [("siblings", header::SIBLINGS), ("revision", header::REVISION)] {
        let number = response.header(header).and_then(|number| number.parse::<u64>().ok());
        fields.extend(number.map(|number| (name.to_owned(), number.into())));
    }
    if response.status.is_client_error() || response.status.is_server_error() {
        fields.remove("content_type");
        fields.insert("problem".into(), response.json().unwrap_or_default());
    } else if response.status == StatusCode::OK {
        let (name, value) = match std::str::from_utf8(&response.body) {
            Ok(text) => ("value", text.to_owned()),
            Err(_) => ("value_b64", STANDARD.encode(&response.body)),
        };
        fields.insert(name.into(), value.into());
        let stored = response.stored_headers();
        if !stored.is_empty() {
            fields.insert("headers".into(), json!(stored));
        }
    } else if let Some(Value::Object(generated_key)) = response.json() {
        fields.remove("content_type");
        fields.extend(generated_key);
    }
    Value::Object(fields)
}

/// Formats a one-line summary of a sibling.
fn summary(Sibling { id, modified, node, size, content_type, .. }: &Sibling) -> String {
    format!("sibling {id} {modified} node {} {size} bytes {content_type}", node.as_deref().unwrap_or("-"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use clap::Parser;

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
        let body = r#"{"code":"siblings","title":"t","detail":"d","siblings":[{"id":"a-1","size":3,"node":null,
            "modified":"2026-01-01T00:00:00.000Z","content_type":"a/b"}]}"#;
        let (exit, stdout, stderr) = finished(409, body);
        assert_eq!((exit.code(), stdout.as_str()), (2, ""));
        assert!(stderr.contains("sibling a-1 2026-01-01T00:00:00.000Z node - 3 bytes a/b\ncontext abc\n"), "{stderr}");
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
    fn json_output_contains_the_revision_of_a_strong_key() {
        let headers = HeaderMap::from_iter([("dunlin-revision".parse().unwrap(), "7".parse().unwrap())]);
        let written = Response { status: StatusCode::CREATED, headers, body: Bytes::new() };
        assert_eq!(as_json(&written), json!({"status": 201, "revision": 7}));
    }

    #[test]
    fn value_may_start_with_a_hyphen() {
        let line = Line::<PutArgs>::parse_from(["put", "k", "-1", "--w", "all"]);
        assert_eq!((line.args.value, line.args.target.quorum.w.as_deref()), (Some("-1".into()), Some("all")));
        assert!(Line::<PutArgs>::try_parse_from(["put", "k", "--if-absnet"]).is_err());
        assert_eq!(Line::<PutArgs>::parse_from(["put", "k", "--", "--x"]).args.value, Some("--x".into()));
        assert!(Line::<GetArgs>::try_parse_from(["get"]).is_err());
        assert_eq!(
            Line::<DeleteArgs>::parse_from(["delete", "k", "--url", "http://a"]).args.target.connection.url(),
            "http://a"
        );
    }
}
