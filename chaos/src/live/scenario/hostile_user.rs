//! The scenario in which one user attacks each shared resource in turn, while another user runs a light load.

use crate::live::harness::{Fraction, Harness};
use crate::live::report::summary::{AttackReport, Latencies};
use bytes::Bytes;
use dunlin_api::{Begun, header};
use dunlin_client::{Client, ClientError, HeaderName, Method, Request, Response, Security};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use tokio::time::sleep;

const PASSWORD: &str = "correct horse";
const MEBIBYTE: usize = 1 << 20;

/// The number of batches of 100 keys that the hostile user stores and then scans.
const SCANNED_BATCHES: usize = 20;

/// The time within which the transactions of a removed user must end.
const REVOCATION_TIME: Duration = Duration::from_secs(3);

/// Pause between two requests of the ordinary user.
const REQUEST_PAUSE: Duration = Duration::from_millis(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Baseline,
    PasswordGuessing,
    Scans,
    SlowPattern,
    RequestFlood,
    LargeValues,
    Quota,
    LargeTransactions,
    ManyTransactions,
    Revoked,
}

/// Each phase with its number of hostile clients. Transactions come last, because they stay open until the revocation.
const PHASES: [(Phase, usize); 10] = [
    (Phase::Baseline, 0),
    (Phase::PasswordGuessing, 64),
    (Phase::Scans, 100),
    (Phase::SlowPattern, 16),
    (Phase::RequestFlood, 512),
    (Phase::LargeValues, 64),
    (Phase::Quota, 8),
    (Phase::LargeTransactions, 64),
    (Phase::ManyTransactions, 100),
    (Phase::Revoked, 64),
];

pub(super) async fn hostile_user(harness: &mut Harness) -> Result<(), String> {
    // The clients of the harness are anonymous, so they write before the users exist, and read once authentication is off.
    harness.start_load(Fraction::WHOLE);
    harness.join_clients().await;
    let url = harness.cluster.urls().next().unwrap_or_default();
    let admin = login([url.clone()], "admin", PASSWORD)?;
    let ordinary = login(harness.cluster.urls(), "ordinary", PASSWORD)?;
    prepare(harness, &admin).await?;
    for node in 0..ordinary.nodes() {
        succeed(&ordinary, Request::put(b"ordinary/key", r#"{"n":1}"#).at(node)).await?;
    }
    // Once the node has cached the password, hashing does not slow the attacks.
    succeed(&login([url.clone()], "hostile", PASSWORD)?, Request::raw(Method::GET, "/whoami")).await?;
    for (phase, clients) in PHASES {
        if phase == Phase::Revoked {
            remove_user(&admin, "hostile").await?;
            sleep(REVOCATION_TIME).await;
            let open = succeed(&admin, Request::raw(Method::GET, "/transactions")).await?.json().unwrap_or_default();
            if open["transactions"] != json!([]) {
                harness.report.violations.push("transactions of the revoked user are still open".into());
            }
        }
        let (name, password) =
            if phase == Phase::PasswordGuessing { ("ordinary", "guess") } else { ("hostile", PASSWORD) };
        let hostile = login([url.clone()], name, password)?;
        let length = harness.fault_duration();
        let attackers = tokio::task::spawn_blocking(move || run_attackers(hostile, phase, clients, length));
        let (latencies, errors) = light_load(&ordinary, length).await;
        record(harness, phase, latencies, &errors, attackers.await.map_err(|error| error.to_string())??);
    }
    succeed(&admin, Request::raw(Method::PUT, "/admin/auth").json(&json!({"enabled": false}))).await?;
    let ended_ms = harness.log_event("turned authentication off");
    harness.finish_and_verify(ended_ms).await
}

/// Creates the namespaces, the data that the attacks read, and the users.
async fn prepare(harness: &mut Harness, admin: &Client) -> Result<(), String> {
    let set = |path: &str, body: Value| {
        succeed(admin, Request::raw(Method::PUT, format!("/admin/{path}")).body(body.to_string()))
    };
    set("namespaces/ordinary/strong/", json!({"consistency": "strong"})).await?;
    set("namespaces/hostile/strong/", json!({"consistency": "strong"})).await?;
    set("namespaces/ordinary/", json!({"indexes": ["/n"]})).await?;
    set("namespaces/hostile/quota/", json!({"max_bytes": MEBIBYTE})).await?;
    succeed(admin, Request::put(b"hostile/quota/first", vec![b'x'; MEBIBYTE - 4096])).await?;
    for batch in 0..SCANNED_BATCHES {
        let put = |n| json!({"op": "put", "key": format!("hostile/scan/{batch}/{n}"), "value": r#"{"n":1}"#});
        succeed(admin, post("/batch", &json!({"ops": (0..100).map(put).collect::<Vec<_>>()}))).await?;
    }
    let text: String = (0..MEBIBYTE).map(|_| if harness.random.chance(0.5) { 'a' } else { 'b' }).collect();
    succeed(admin, Request::put(b"hostile/text", text)).await?;
    set("users/admin", json!({"password": PASSWORD, "grants": [{"role": "admin"}]})).await?;
    for name in ["ordinary", "hostile"] {
        let grant = json!({"role": "write", "prefix": format!("{name}/")});
        set(&format!("users/{name}"), json!({"password": PASSWORD, "grants": [grant]})).await?;
    }
    Ok(())
}

fn record(harness: &mut Harness, phase: Phase, ordinary: Latencies, errors: &[String], statuses: BTreeMap<u16, u64>) {
    let slowdown = harness.report.attacks.first().map_or(1.0, |baseline| ordinary.p99_ms / baseline.ordinary.p99_ms);
    let p99_ms = ordinary.p99_ms;
    harness
        .log_event(&format!("{phase:?}: p99 {p99_ms:.1} ms, {slowdown:.1} times the baseline; hostile: {statuses:?}"));
    let is_expected = match phase {
        Phase::PasswordGuessing | Phase::Revoked => !statuses.contains_key(&200),
        Phase::Quota => statuses.contains_key(&507),
        // An invalid request would not load the cluster.
        _ => [400, 401, 403].iter().all(|status| !statuses.contains_key(status)),
    };
    let report = &mut harness.report;
    let count = errors.len();
    if !is_expected {
        report.violations.push(format!("{phase:?}: the hostile user got {statuses:?}"));
    }
    report
        .violations
        .extend(errors.first().map(|first| format!("{phase:?}: {count} ordinary requests failed: {first}")));
    report.attacks.push(AttackReport { phase: format!("{phase:?}"), ordinary, slowdown, errors: count, statuses });
}

/// Sends each kind of request to each node in turn, without retries. Returns the latencies and the errors.
async fn light_load(client: &Client, length: Duration) -> (Latencies, Vec<String>) {
    let begun = Instant::now();
    let mut latencies_us = Vec::new();
    let mut errors = Vec::new();
    for node in (0..).take_while(|_| begun.elapsed() < length) {
        let mut send = async |request: Request| {
            sleep(REQUEST_PAUSE).await;
            let sent = Instant::now();
            let result = succeed(client, request.at(node)).await;
            latencies_us.push(u32::try_from(sent.elapsed().as_micros()).unwrap_or(u32::MAX));
            result.map_err(|error| errors.push(error)).ok()
        };
        send(Request::put(b"ordinary/key", r#"{"n":1}"#)).await;
        send(Request::get(b"ordinary/key")).await;
        send(Request::raw(Method::GET, "/kv").query("prefix", "ordinary/k")).await;
        send(query("ordinary/k", &json!({"field": "/n", "eq": 1}))).await;
        if let Some(Begun { id, .. }) =
            send(post("/transactions", &json!({}))).await.and_then(|begun| begun.parse().ok())
        {
            send(Request::put(b"ordinary/strong/key", "x").header(header::TRANSACTION, &id)).await;
            send(Request::raw(Method::POST, format!("/transactions/{id}/commit"))).await;
        }
    }
    (Latencies::of(&latencies_us, begun.elapsed()), errors)
}

/// Counts the results of the hostile clients by status. They have their own runtime, so that they do not delay the
/// ordinary client inside the harness.
fn run_attackers(client: Client, phase: Phase, clients: usize, length: Duration) -> Result<BTreeMap<u16, u64>, String> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    let client = Arc::new(client);
    let value = Bytes::from(vec![b'x'; 4 * MEBIBYTE]);
    let (results, received) = mpsc::channel();
    for number in 0..clients {
        let client = Arc::clone(&client);
        let value = value.clone();
        let results = results.clone();
        runtime.spawn(async move {
            loop {
                let result = attack(&client, phase, number, &value).await;
                let _ = results.send(result.map_or(0, |response| response.status.as_u16()));
            }
        });
    }
    runtime.block_on(async { sleep(length).await });
    let mut statuses = BTreeMap::new();
    received.try_iter().for_each(|status| *statuses.entry(status).or_default() += 1);
    Ok(statuses)
}

/// Runs one step of an attack as the client with this `number`, and returns the last response.
async fn attack(client: &Client, phase: Phase, number: usize, value: &Bytes) -> Result<Response, ClientError> {
    let put = |folder: &str, bytes: usize| {
        Request::put(format!("hostile/{folder}/{number}").as_bytes(), value.slice(..bytes))
    };
    let request = match phase {
        Phase::Baseline | Phase::PasswordGuessing | Phase::Revoked => Request::raw(Method::GET, "/whoami"),
        Phase::Scans => query("hostile/scan/", &json!({"field": "/n", "eq": 2})),
        Phase::SlowPattern => query("hostile/text", &json!({"matches": "a[ab]{990}[cd]"})),
        Phase::RequestFlood => put("small", 100),
        Phase::LargeValues => put("large", if number.is_multiple_of(2) { MEBIBYTE } else { value.len() }),
        Phase::Quota => put("quota", MEBIBYTE / 16),
        Phase::LargeTransactions => {
            return fill_transaction(client, (0..4).map(|n| put(&format!("strong/{n}"), 1_000_000))).await;
        }
        Phase::ManyTransactions => {
            let name = HeaderName::from_static("dunlin-meta-a");
            let metadata = "x".repeat(4000);
            return fill_transaction(
                client,
                (0..number).map(|n| put(&format!("strong/{n}"), 0).header(name.clone(), &metadata)),
            )
            .await;
        }
    };
    client.send(request).await
}

/// Begins a transaction, sends `puts` in it, and leaves it open.
async fn fill_transaction(client: &Client, puts: impl Iterator<Item = Request>) -> Result<Response, ClientError> {
    let mut last = client.send(post("/transactions", &json!({"ttl": "1h"}))).await?;
    if let Ok(Begun { id, .. }) = last.parse() {
        for put in puts {
            last = client.send(put.header(header::TRANSACTION, &id)).await?;
        }
    }
    Ok(last)
}

fn login(urls: impl IntoIterator<Item = String>, name: &str, password: &str) -> Result<Client, String> {
    let security = Security::default().user(&format!("{name}:{password}"));
    security.and_then(|security| Client::with_security(urls, security)).map_err(|error| error.to_string())
}

async fn remove_user(admin: &Client, name: &str) -> Result<Response, String> {
    succeed(admin, Request::raw(Method::DELETE, format!("/admin/users/{name}"))).await
}

async fn succeed(client: &Client, request: Request) -> Result<Response, String> {
    let summary = format!("{} {}", request.method, request.path);
    match client.send(request).await {
        Ok(response) if response.status.is_success() => Ok(response),
        Ok(response) => Err(format!("{summary}: {}", String::from_utf8_lossy(&response.body))),
        Err(error) => Err(format!("{summary}: {error}")),
    }
}

fn query(prefix: &str, condition: &Value) -> Request {
    post("/query", &json!({"prefix": prefix, "where": [condition]}))
}

fn post(path: &str, body: &Value) -> Request {
    Request::raw(Method::POST, path).body(body.to_string())
}
