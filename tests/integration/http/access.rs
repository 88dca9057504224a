//! Authentication, authorization, request smuggling and HTTPS against a server without a core; then users, tokens and
//! namespaces in a real cluster.

use crate::support::dev_cluster::Cluster;
use crate::support::fake_core::{fake_view, http_state};
use crate::support::process::runtime;
use crate::support::requests::status_and_code;
use dunlin_api::{ClusterStatus, Role};
use dunlin_client::{Client, Method, Request, Security};
use dunlin_host::process::wall_clock::system_wall_clock;
use dunlin_http::{HttpLimits, HttpTls, HttpTlsFiles, serve};
use dunlin_model::base::{NodeId, WallTime};
use dunlin_model::policy::Policies;
use dunlin_runtime::handle::CoreHandle;
use dunlin_service::auth::{AnonymousAccess, Authenticator, BearerToken};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};

/// Maximum time for a periodic check of the node.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// How a test server authenticates clients.
struct HttpAccess {
    authenticator: Arc<Authenticator>,
    tls: Option<Arc<HttpTls>>,
}

impl Default for HttpAccess {
    fn default() -> Self {
        let authenticator = Arc::new(Authenticator::new(&Policies::default(), AnonymousAccess::Allowed, None));
        HttpAccess { authenticator, tls: None }
    }
}

/// Runs `test` against a server without a core. An authorized key request gets a 503.
fn with_server(access: HttpAccess, limits: HttpLimits, test: impl AsyncFnOnce(SocketAddr)) {
    // With a single blocking thread, a test can stall all password checks.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        let (commands, _) = mpsc::channel(1);
        let (_status, watched) = watch::channel(Arc::new(ClusterStatus::default()));
        let mut state = http_state(
            CoreHandle::new(commands, watched, fake_view()),
            access.authenticator,
            limits,
            system_wall_clock,
        );
        state.tls = access.tls;
        let state = Arc::new(state);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let served = tokio::spawn(serve(listener, state, Vec::new(), Box::pin(async { drop(stopped.await) })));
        test(address).await;
        drop(stop);
        served.await.unwrap();
    });
}

/// Returns policies with one token that has `grants` (as JSON), and that token.
fn policies(grants: &str) -> (Policies, String) {
    let (token, mut policies) = (BearerToken::generate(), Policies::default());
    let hash = token.hash().to_hex();
    let text = format!(r#"{{"hash":"{hash}","grants":{grants},"created_at":1}}"#);
    policies.write(WallTime(1), NodeId(1), &format!("token/{}", token.id()), Some(text)).unwrap();
    (policies, token.reveal())
}

/// Returns an authenticator with one token that has `grants` (as JSON), and that token.
fn authenticator(grants: &str) -> (Arc<Authenticator>, String) {
    let (policies, token) = policies(grants);
    (Arc::new(Authenticator::new(&policies, AnonymousAccess::Allowed, None)), token)
}

fn access_with(authenticator: Arc<Authenticator>) -> HttpAccess {
    HttpAccess { authenticator, ..HttpAccess::default() }
}

fn bearer(address: SocketAddr, token: &str) -> Client {
    Client::with_security([format!("http://{address}")], Security::default().token(token).unwrap()).unwrap()
}

#[test]
fn starting_node_tells_a_resumed_event_source_to_reconnect() {
    let starting = Authenticator::new(&Policies::default(), AnonymousAccess::Allowed, None);
    starting.mark_unsynchronized();
    with_server(access_with(Arc::new(starting)), HttpLimits::default(), async |address| {
        let client = Client::new([format!("http://{address}")]).unwrap();
        let watch = |accept: &str, id: &str| {
            let request = Request::raw(Method::GET, "/watch").header(hyper::header::ACCEPT, accept);
            request.header(hyper::header::HeaderName::from_static("last-event-id"), id)
        };
        let resumed = client.send(watch("text/event-stream", "cursor")).await.unwrap();
        assert_eq!((resumed.status.as_u16(), resumed.header("content-type")), (200, Some("text/event-stream")));
        assert!(resumed.body.ends_with(b"\nretry: 1000\n"));
        assert_eq!(client.send(watch("text/event-stream", "")).await.unwrap().status, 503);
        assert_eq!(client.send(watch("*/*", "cursor")).await.unwrap().status, 503);
    });
}

#[test]
fn every_route_requires_its_role() {
    let routes = dunlin_http::api().permissions();
    assert!(routes.len() > 25 && routes.iter().any(|(_, _, role)| *role == Role::Admin));
    for granted in Role::GRANTABLE {
        let (authenticator, token) = authenticator(&format!(r#"[{{"role":"{}"}}]"#, granted.name()));
        with_server(access_with(authenticator), HttpLimits::default(), async |address| {
            let (known, anonymous) = (bearer(address, &token), Client::new([format!("http://{address}")]).unwrap());
            let wrong = bearer(address, &BearerToken::generate().reveal());
            for (method, path, needed) in routes {
                let request = || {
                    let path = path
                        .split('/')
                        .map(|part| if part.starts_with('{') { "k" } else { part })
                        .collect::<Vec<_>>()
                        .join("/");
                    Request::raw(Method::from_bytes(method.as_bytes()).unwrap(), path).body("{}")
                };
                let here = format!("{} calls {method} {path}, which requires {}", granted.name(), needed.name());
                // A batch is authorized per operation, so the request itself needs only `read`.
                let allowed = granted >= *needed;
                let status = known.send(request()).await.unwrap().status;
                assert_eq!(status != 401 && status != 403, allowed, "{here}: {status}");
                for unauthenticated in [&anonymous, &wrong] {
                    let response = unauthenticated.send(request()).await.unwrap();
                    assert_eq!(
                        response.status != 401,
                        *needed == Role::Public,
                        "without valid credentials, {here}: {}",
                        response.status
                    );
                    assert_eq!(response.header("www-authenticate").is_some(), response.status == 401);
                }
            }
        });
    }
}

#[test]
fn script_can_read_its_grants_and_gets_no_basic_challenge() {
    let grants = r#"[{"role":"read","prefix":"a%20b/"}]"#;
    let (authenticator, token) = authenticator(grants);
    with_server(access_with(authenticator), HttpLimits::default(), async |address| {
        let request = || Request::raw(Method::GET, "/whoami");
        let caller = bearer(address, &token).send(request()).await.unwrap().json().unwrap();
        assert_eq!(caller["grants"], serde_json::from_str::<serde_json::Value>(grants).unwrap());
        assert!(caller["name"].as_str().unwrap().starts_with("token "));

        let anonymous = Client::new([format!("http://{address}")]).unwrap();
        let from_script = request().header(hyper::header::HeaderName::from_static("x-requested-with"), "console");
        for (request, offers_basic) in [(request(), true), (from_script, false)] {
            let response = anonymous.send(request).await.unwrap();
            assert_eq!(response.header("www-authenticate").unwrap().contains("Basic"), offers_basic);
        }
    });
}

#[test]
fn grant_applies_only_to_its_prefix() {
    let (authenticator, token) = authenticator(r#"[{"role":"read","prefix":"a/"},{"role":"write","prefix":"a/b/"}]"#);
    with_server(access_with(authenticator), HttpLimits::default(), async |address| {
        let client = bearer(address, &token);
        let raw = |method, path: &str| client.send(Request::raw(method, path));
        for (path, allowed) in [("/kv/a%2Fx", true), ("/kv/a/x", true), ("/kv/b", false), ("/kv/a", false)] {
            assert_eq!(raw(Method::GET, path).await.unwrap().status != 403, allowed, "{path}");
        }
        assert_eq!(status_and_code(&raw(Method::DELETE, "/kv/a/x").await.unwrap()), (403, "forbidden".into()));
        assert_eq!(raw(Method::DELETE, "/kv/a/b/x").await.unwrap().status, 503);
        assert_eq!(raw(Method::POST, "/kv").await.unwrap().status, 403);
        assert_eq!(raw(Method::POST, "/kv?prefix=a/b").await.unwrap().status, 403);
        assert_eq!(raw(Method::POST, "/kv?prefix=a/b/").await.unwrap().status, 503);
        for (query, allowed) in [("prefix=a/", true), ("prefix=a/c", true), ("prefix=a", false), ("start=a/", false)] {
            assert_eq!(raw(Method::GET, &format!("/kv?{query}")).await.unwrap().status != 403, allowed, "{query}");
        }
        let batch = r#"{"ops":[{"op":"get","key":"a/x"},{"op":"put","key":"a/x","value":""},{"op":"get","key":"b"}]}"#;
        let response = client.send(Request::raw(Method::POST, "/batch").body(batch)).await.unwrap().json().unwrap();
        let statuses: Vec<u64> = (0..3).map(|at| response["results"][at]["status"].as_u64().unwrap()).collect();
        assert_eq!(statuses, [503, 403, 403]);
    });
}

/// The token may have been revoked while the node was down.
#[test]
fn requests_wait_until_policies_are_synchronized() {
    let ((policies, token), own) = (policies(r#"[{"role":"admin"}]"#), BearerToken::generate());
    let authenticator = Arc::new(Authenticator::new(&policies, AnonymousAccess::Allowed, Some(own.clone())));
    authenticator.mark_unsynchronized();
    with_server(access_with(Arc::clone(&authenticator)), HttpLimits::default(), async |address| {
        let status = async |token: &str, path: &str| {
            let response = bearer(address, token).send(Request::raw(Method::GET, path)).await.unwrap();
            (response.status.as_u16(), String::from_utf8_lossy(&response.body).contains("not synchronized users"))
        };
        assert_eq!(status(&token, "/admin/users").await, (503, true));
        assert_eq!(status(&token, "/kv/k").await, (503, true));
        assert_eq!(
            status(&own.reveal(), "/admin/users").await.0,
            200,
            "the node's own admin token works before synchronization"
        );
        authenticator.mark_synchronized();
        assert_eq!(status(&token, "/admin/users").await.0, 200);
    });
}

#[test]
fn expired_token_is_rejected() {
    let (token, mut policies) = (BearerToken::generate(), Policies::default());
    let hash = token.hash().to_hex();
    let text = format!(r#"{{"hash":"{hash}","grants":[{{"role":"admin"}}],"created_at":1,"expires_at":2}}"#);
    policies.write(WallTime(1), NodeId(1), &format!("token/{}", token.id()), Some(text)).unwrap();
    let authenticator = Arc::new(Authenticator::new(&policies, AnonymousAccess::Allowed, None));
    with_server(access_with(authenticator), HttpLimits::default(), async |address| {
        let response = bearer(address, &token.reveal()).get(b"k").await.unwrap();
        assert_eq!(status_and_code(&response), (401, "unauthenticated".into()));
    });
}

/// Each request has framing that a proxy and the server could interpret differently. The request hidden in the body
/// must never get a response.
#[test]
fn ambiguous_framing_does_not_smuggle_a_request() {
    let hidden = "GET /readyz HTTP/1.1\r\nHost: hidden\r\n\r\n";
    let length = hidden.len() + 5;
    let chunked = "Transfer-Encoding: chunked";
    let heads = [
        format!("Content-Length: {length}\r\n{chunked}\r\n\r\n0\r\n\r\n{hidden}"),
        format!("{chunked}\r\nContent-Length: {length}\r\n\r\n0\r\n\r\n{hidden}"),
        format!("Content-Length: 0\r\nContent-Length: {length}\r\n\r\n0\r\n\r\n{hidden}"),
        format!("Content-Length: +{length}\r\n\r\n{hidden}"),
        format!("Content-Length: 0,{length}\r\n\r\n{hidden}"),
        format!("Content-Length : {length}\r\n\r\n{hidden}"),
        format!("Transfer-Encoding : chunked\r\n\r\n0\r\n\r\n{hidden}"),
        format!("Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n{hidden}"),
        format!("Transfer-Encoding: chunked, identity\r\n\r\n0\r\n\r\n{hidden}"),
        format!("{chunked}\r\nTransfer-Encoding: identity\r\n\r\n0\r\n\r\n{hidden}"),
        format!("{chunked}\r\n\r\nffffffffffffffff1\r\n{hidden}"),
        format!("{chunked}\r\n\r\n0x0\r\n\r\n{hidden}"),
        format!("A: b\r\n Content-Length: {length}\r\n\r\n{hidden}"),
        format!("A: b\rContent-Length: {length}\r\n\r\n{hidden}"),
        format!("A: b\0\r\n\r\n{hidden}"),
    ];
    let limits = HttpLimits { header_timeout: Duration::from_millis(500), ..HttpLimits::default() };
    with_server(HttpAccess::default(), limits, async |address| {
        for head in &heads {
            let mut stream = TcpStream::connect(address).await.unwrap();
            let request = format!("POST /livez HTTP/1.1\r\nHost: x\r\n{head}");
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut response = Vec::new();
            // A connection reset counts as no response.
            let _ = stream.read_to_end(&mut response).await;
            let response = String::from_utf8_lossy(&response).into_owned();
            assert!(!response.contains("\"reasons\""), "{request:?} got the response {response}");
            assert!(response.matches("HTTP/1.1 ").count() <= 1, "{request:?} got the response {response}");
        }
    });
}

#[test]
fn client_that_does_not_read_is_disconnected() {
    let limits = HttpLimits { write_timeout: Duration::from_millis(300), ..HttpLimits::default() };
    with_server(HttpAccess::default(), limits, async |address| {
        // The responses exceed the socket buffers, so the server's writes block.
        const REQUESTS: usize = 200;
        let mut stream = TcpStream::connect(address).await.unwrap();
        let requests = "GET /openapi.json HTTP/1.1\r\nHost: a\r\n\r\n".repeat(REQUESTS);
        stream.write_all(requests.as_bytes()).await.unwrap();
        let mut status = [0; 15];
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200 OK");
        // The server stops reading when it cannot write, so these writes block until it closes the connection.
        let writes = async { while stream.write_all(requests.as_bytes()).await.is_ok() {} };
        assert!(tokio::time::timeout(CHECK_TIMEOUT, writes).await.is_ok(), "the connection is still open");
    });
}

/// A certificate with its key and the certificate of its authority, all as PEM.
struct Signed {
    authority: String,
    certificate: String,
    key: String,
}

fn signed(authority: &Issuer<'_, KeyPair>, authority_pem: &str, name: &str) -> Signed {
    let mut params = CertificateParams::new(vec!["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, authority).unwrap().pem();
    Signed { authority: authority_pem.into(), certificate, key: key.serialize_pem() }
}

fn authority() -> (Issuer<'static, KeyPair>, String) {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "tests");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    let pem = params.self_signed(&key).unwrap().pem();
    (Issuer::new(params, key), pem)
}

fn put_files(directory: &Path, signed: &Signed) -> HttpTlsFiles {
    let path = |name: &str| directory.join(name);
    std::fs::write(path("http.pem"), &signed.certificate).unwrap();
    std::fs::write(path("http-key.pem"), &signed.key).unwrap();
    std::fs::write(path("clients.pem"), &signed.authority).unwrap();
    let (certificate, key) = (path("http.pem"), path("http-key.pem"));
    HttpTlsFiles { certificate, key, client_ca: Some(path("clients.pem")) }
}

#[test]
fn stalled_tls_handshakes_do_not_lock_out_a_new_client() {
    let (directory, (authority, pem)) = (tempfile::tempdir().unwrap(), authority());
    let tls = Arc::new(HttpTls::load(put_files(directory.path(), &signed(&authority, &pem, "one"))).unwrap());
    let limits = HttpLimits { max_connections: 2, ..HttpLimits::default() };
    with_server(HttpAccess { tls: Some(tls), ..HttpAccess::default() }, limits, async |address| {
        let _stalled = [(); 4].map(|()| std::net::TcpStream::connect(address).unwrap());
        let security = Security::default().authorities(pem.as_bytes()).unwrap();
        let client = Client::with_security([format!("https://{address}")], security).unwrap();
        assert_eq!(client.send(Request::raw(Method::GET, "/livez")).await.unwrap().status, 200);
    });
}

#[test]
fn https_certificate_is_reloaded_without_a_failed_request() {
    let directory = tempfile::tempdir().unwrap();
    let ((old, old_pem), (new, new_pem)) = (authority(), authority());
    let tls = Arc::new(HttpTls::load(put_files(directory.path(), &signed(&old, &old_pem, "one"))).unwrap());
    let access = HttpAccess { tls: Some(tls), ..HttpAccess::default() };
    with_server(access, HttpLimits::default(), async |address| {
        let trusting = |pem: &str| {
            let security = Security::default().authorities(pem.as_bytes()).unwrap();
            Client::with_security([format!("https://{address}")], security).unwrap()
        };
        let live = || Request::raw(Method::GET, "/livez");
        let existing = trusting(&old_pem);
        assert_eq!(existing.send(live()).await.unwrap().status, 200);
        assert!(
            trusting(&new_pem).send(live()).await.is_err(),
            "the new authority has not signed the server certificate yet"
        );
        let plain = Client::new([format!("http://{address}")]).unwrap();
        assert!(plain.send(live()).await.is_err(), "plain HTTP must be rejected");
        put_files(directory.path(), &signed(&new, &new_pem, "two"));
        let (started, mut renewed) = (Instant::now(), false);
        while !renewed && started.elapsed() < CHECK_TIMEOUT {
            assert_eq!(existing.send(live()).await.unwrap().status, 200, "the existing connection should keep working");
            renewed = trusting(&new_pem).send(live()).await.is_ok();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert!(renewed);
    });
}

/// Runs the CLI against a node. Returns whether it succeeded, its stdout and its stderr.
fn dunlin(url: &str, token: &str, arguments: &[&str]) -> (bool, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dunlin"));
    let output = command.args(arguments).env("DUNLIN_URL", url).env("DUNLIN_TOKEN", token).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    (output.status.success(), text(&output.stdout), text(&output.stderr))
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < CHECK_TIMEOUT, "{what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn audit_log_records_changes_and_denials_without_secrets() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, |dev| {
        dev.arg("--data").arg(directory.path());
    });
    let (url, home) = (&cluster.urls[0], directory.path().join("node1"));
    let admin = std::fs::read_to_string(home.join("data/admin-token")).unwrap();
    let admin = admin.trim();
    assert!(dunlin(url, "", &["namespace", "set", "logs/", "--compression", "lz4"]).0);
    assert!(dunlin(url, "", &["user", "add", "root", "--role", "admin", "--password", "hunter2"]).0);
    let (done, token, stderr) = dunlin(url, admin, &["token", "create", "--role", "read:logs/"]);
    assert!(done, "{stderr}");
    assert!(!dunlin(url, &token, &["user", "remove", "root"]).0);
    // Sends a full token where the token id belongs.
    let request = Request::raw(Method::DELETE, format!("/admin/tokens/{token}"));
    let request = request.header(hyper::header::AUTHORIZATION, &format!("Bearer {admin}"));
    assert_eq!(cluster.send(request).status, 404);
    assert!(dunlin(url, admin, &["cluster", "weight", "node1", "7"]).0);
    let as_token =
        |request: Request| cluster.send(request.header(hyper::header::AUTHORIZATION, &format!("Bearer {token}")));
    assert_eq!(as_token(Request::get(b"logs/absent")).status, 404);
    let batch =
        serde_json::json!({"ops": [{"op": "get", "key": "logs/a"}, {"op": "put", "key": "a", "value": "hunter2"}]});
    assert_eq!(as_token(Request::raw(Method::POST, "/batch").json(&batch)).status, 200);

    let log = std::fs::read_to_string(home.join("log")).unwrap();
    let mut audited: Vec<&str> = log.lines().filter(|line| line.contains("dunlin::audit")).collect();
    let id = token.split('_').nth(1).unwrap();
    for parts in [
        ["anonymous", "PATCH", "/admin/namespaces/logs%2F", r#""rules":{"compression":"lz4"}"#],
        ["anonymous", "/admin/users/root", "204", r#""user":"root""#],
        ["admin token", "POST", "201", &format!(r#""token":"{id}""#)],
        [&format!("token {id}"), "denied", "/admin/users/root", "403"],
        ["admin token", "DELETE", &format!("dunlin_{id}_..."), "404"],
        ["admin token", "/admin/layout/changes", "200", r#""change":"weight""#],
    ] {
        let found = audited.iter().position(|line| parts.iter().all(|part| line.contains(part)));
        audited.remove(found.unwrap_or_else(|| panic!("{parts:?} is not in {audited:#?}")));
    }
    assert_eq!(audited, [""; 0], "unexpected audit lines");
    let failed = Vec::from_iter(log.lines().filter(|line| line.contains("failed request") && line.contains(id)));
    assert_eq!(failed.len(), 1, "{log}");
    for part in ["127.0.0.1:", "/batch", "1 get", "1 forbidden (403)"] {
        assert!(failed[0].contains(part), "{part} is not in {failed:?}");
    }
    for secret in ["hunter2", secret_of(&token), secret_of(admin)] {
        assert!(!log.contains(secret), "{secret} is in the log");
    }
}

fn secret_of(token: &str) -> &str {
    token.splitn(3, '_').nth(2).unwrap()
}

/// Returns whether `text` occurs uncompressed in any log segment of the node.
fn is_plain_on_disk(node: &Path, text: &str) -> bool {
    let files = std::fs::read_dir(node.join("data")).unwrap().map(|file| file.unwrap().path());
    let mut segments = files.filter(|file| file.extension().is_some_and(|extension| extension == "log"));
    segments.any(|file| std::fs::read(file).unwrap().windows(text.len()).any(|window| window == text.as_bytes()))
}

#[test]
fn namespace_compression_applies_to_later_writes_on_every_node() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(3, |dev| {
        dev.arg("--data").arg(directory.path());
    });
    let put = |key: &str, text: &str| {
        let value = text.repeat(100);
        let response =
            cluster.send(Request::put(key.as_bytes(), value.clone()).query("w", "all").query("timeout", "30s"));
        assert!(response.status.is_success(), "{response:?}");
        assert_eq!(cluster.send(Request::get(key.as_bytes())).body, value.as_bytes());
    };
    let (before, since, other) = ("written before ", "written since ", "written elsewhere ");
    put("logs/before", before);
    assert!(dunlin(&cluster.urls[0], "", &["namespace", "set", "logs/", "--compression", "zstd"]).0);
    put("logs/since", since);
    put("other", other);
    for name in ["node1", "node2", "node3"] {
        let plain = [before, since, other].map(|text| is_plain_on_disk(&directory.path().join(name), &text.repeat(9)));
        assert_eq!(plain, [true, false, true], "{name}");
    }
}

#[test]
fn namespace_settings_apply_on_other_nodes() {
    let cluster = Cluster::start(3, |_| {});
    let configured = &cluster.urls[0];
    let send = |request: Request| cluster.send(request.at(2));
    let status = |request: Request| send(request).status.as_u16();
    // Both writes use the same context, so they are concurrent.
    let write_concurrently = |key: &[u8]| {
        let nothing = send(Request::get(key)).context().unwrap().to_owned();
        for value in ["older", "newer"] {
            assert!(send(Request::put(key, value).context(&nothing)).status.is_success());
        }
    };
    write_concurrently(b"newest/a");
    assert_eq!(status(Request::get(b"newest/a")), 409);
    let rules =
        [["newest/", "--conflicts", "newest"], ["beside/", "--blind-writes", "sibling"], ["brief/", "--ttl", "1s"]];
    for rule in rules {
        let (done, _, stderr) = dunlin(configured, "", &[&["namespace", "set", "--force"][..], &rule].concat());
        assert!(done, "{stderr}");
    }

    let newest = send(Request::get(b"newest/a"));
    assert_eq!(
        (newest.status.as_u16(), &newest.body[..], newest.header("dunlin-siblings")),
        (200, &b"newer"[..], Some("2"))
    );
    write_concurrently(b"newest/b");
    let last = send(Request::get(b"newest/b").query("resolve", "newest"));
    assert_eq!((&last.body[..], last.header("dunlin-siblings")), (&b"newer"[..], Some("1")));

    assert!(["one", "two"].map(|value| send(Request::put(b"beside/a", value)).status.is_success()) == [true, true]);
    assert_eq!(send(Request::get(b"beside/a")).json().unwrap()["siblings"].as_array().unwrap().len(), 2);
    assert_eq!(status(Request::delete(b"beside/a")), 428);

    assert!(send(Request::put(b"lasting/a", "x")).header("dunlin-expires-at").is_none());
    assert!(send(Request::put(b"brief/a", "x")).header("dunlin-expires-at").is_some());
    until("the value has expired", || status(Request::get(b"brief/a")) == 404);
    assert_eq!(status(Request::get(b"lasting/a")), 200);
}

#[test]
fn users_tokens_and_namespaces_replicate_to_every_node() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(3, |dev| {
        dev.arg("--data").arg(directory.path());
    });
    let status_at = |node: usize, token: &str, request: Request| {
        let security = if token.is_empty() { Security::default() } else { Security::default().token(token).unwrap() };
        let client = Client::with_security([cluster.urls[node].clone()], security).unwrap();
        let runtime = runtime();
        runtime.block_on(client.send(request)).unwrap().status.as_u16()
    };
    let everywhere = |token: &str, request: &Request, wanted: u16| {
        for node in 0..3 {
            assert_eq!(status_at(node, token, request.clone()), wanted, "node {node}: {request:?}");
        }
    };
    let (first, last) = (&cluster.urls[0], &cluster.urls[2]);

    let (put, reject) =
        (Request::put(b"accounts/a", "1"), ["namespace", "set", "accounts/", "--blind-writes", "reject"]);
    assert!(dunlin(first, "", &reject).0);
    let (done, _, stderr) = dunlin(first, "", &["namespace", "set", "accounts/", "--w", "4"]);
    assert!(!done && stderr.contains("at most 3"), "{stderr}");
    everywhere("", &put, 428);
    assert_eq!(status_at(1, "", Request::put(b"others/a", "1")), 201);
    assert!(dunlin(last, "", &["namespace", "list"]).1.contains("accounts/"));
    assert!(dunlin(last, "", &["namespace", "remove", "accounts/"]).0);
    assert!((0..3).all(|node| status_at(node, "", put.clone()) < 300));

    let (done, _, stderr) = dunlin(first, "", &["user", "add", "alice", "--role", "write", "--password", "hunter2"]);
    assert!(!done && stderr.contains("would have no admin"), "{stderr}");
    let (done, _, stderr) = dunlin(first, "", &["token", "create", "--role", "admin", "--expires", "1h"]);
    assert!(!done && stderr.contains("this token expires"), "{stderr}");
    let admin = std::fs::read_to_string(directory.path().join("node1/data/admin-token")).unwrap();
    assert!(dunlin(first, "", &["user", "add", "root", "--role", "admin", "--password", "hunter2"]).0);
    everywhere("", &Request::get(b"others/a"), 401);
    assert_eq!(status_at(0, admin.trim(), Request::get(b"others/a")), 200);
    let (done, token, stderr) = dunlin(first, admin.trim(), &["token", "create", "--role", "read:others/"]);
    assert!(done, "{stderr}");
    everywhere(&token, &Request::get(b"others/a"), 200);
    everywhere(&token, &Request::get(b"accounts/a"), 403);
    let id = token.split('_').nth(1).unwrap();
    assert!(!dunlin(first, admin.trim(), &["token", "list"]).1.contains(secret_of(&token)));
    assert!(dunlin(first, admin.trim(), &["token", "revoke", id]).0);
    everywhere(&token, &Request::get(b"others/a"), 401);
    let few = ["--keys", "20", "--connections", "2", "--warm-up", "0", "--duration", "0.2", "--route", "placement"];
    let (done, _, stderr) = dunlin(first, admin.trim(), &[&["bench", "--workload", "e,f"][..], &few].concat());
    assert!(done, "{stderr}");
    let (done, listed, stderr) = dunlin(last, "", &["user", "list", "--user", "root:hunter2"]);
    assert!(done && listed.contains("root") && !listed.contains("argon2"), "{stderr}");
}
