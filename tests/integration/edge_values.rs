//! The table in `tests/edge_values.txt` with the Rust client, and JSON bodies that cannot mean what they say.

use crate::support::dev_cluster;
use crate::support::process::runtime;
use dunlin_client::{Cluster, Lock, Method, Query, Request, RequestError, TimeToLive};
use hyper::header::IF_MATCH;
use std::time::{Duration, SystemTime};

const INVALID_BODIES: &str = r#"POST /batch {"ops":[{"op":"put","key":"a","value":"","ttl":null}]}
POST /batch {"ops":[{"op":"put","key":"a","value":"","context":null}]}
POST /batch {"ops":[{"op":"delete","key":"a","if_match":null}]}
POST /txn {"if":[{"key":"strong/a","exists":true,"value":null}]}
POST /txn {"if":[{"key":"strong/a","exists":true,"revision":null}]}
POST /admin/tokens {"grants":[{"role":"admin"},{"role":"write","prefix":""}]}
PUT /admin/users/u {"password":"long-enough","grants":[{"role":"admin"},{"role":"read","prefix":""}]}
POST /transactions {"exclusive":null}
POST /uploads {"key":"a","ttl":null}
POST /uploads {"key":"a","metadata":{"":"1"}}
POST /uploads {"key":"a","metadata":{"a":"1","A":"2"}}
POST /query {"value":null}
POST /query {"prefix":"a","prefix":"b"}
POST /query {"where":[{"field":"/a","ne":1,"ne":2}]}
POST /query {"where":[{"gt":5}]}
POST /query?timeout=1s {"timeout":"2s"}
PUT /compat/kv {"key":"a","value":"","ttl":5}"#;

#[test]
fn arguments_are_honored_or_refused() {
    let dev = dev_cluster::Cluster::start_with_strong_namespace(1, |_| {});
    for line in INVALID_BODIES.lines() {
        let words = Vec::from_iter(line.split(' '));
        let request = Request::raw(words[0].parse::<Method>().unwrap(), words[1]).body(words[2]);
        assert_eq!(dev.send(request).status, 400, "{line}");
    }
    runtime().block_on(async {
        let cluster = Cluster::connect(dev.urls.clone()).await.unwrap();
        for row in include_str!("../edge_values.txt").lines().filter(|line| !line.starts_with('#')) {
            let columns = Vec::from_iter(row.split_whitespace());
            for operation in columns[0].split(',') {
                check(&cluster, operation, columns[1], columns[2].trim_matches('\''), columns[4]).await;
            }
        }
        assert!(is_refused(&Lock::acquire(&cluster, b"strong/lock", Duration::ZERO).await));
        let cursor = cluster.find_page(&Query::default().limit(1)).await.unwrap().cursor.unwrap();
        assert!(is_refused(&cluster.find(&Query::default().end(b"a").resume(&cursor)).await));
    });
}

fn is_refused<T>(result: &Result<T, RequestError>) -> bool {
    matches!(result, Err(RequestError::Refused(problem)) if problem.status == 400)
}

async fn check(cluster: &Cluster, operation: &str, argument: &str, text: &str, outcome: &str) {
    let key: &[u8] = match (operation, argument) {
        (_, "key") => text.as_bytes(),
        ("increment" | "touch", _) => b"strong/edge",
        _ => b"edge",
    };
    cluster.send(Request::put(key, "1").query("ttl", "2h")).await.unwrap();
    let result = run(cluster, key, operation, argument, text).await;
    let case = format!("{operation} with {argument}={text}: {result:?}");
    assert!(if outcome == "refused" { is_refused(&result) } else { result.is_ok() }, "{case}");
    let expected = match (outcome, operation) {
        ("refused", _) => "1 2".to_owned(),
        ("absent", _) => "absent".to_owned(),
        (_, "touch") => format!("1 {outcome}"),
        _ => format!("2 {outcome}"),
    };
    assert_eq!(state_of(cluster, key).await, expected, "{case}");
}

async fn run(cluster: &Cluster, key: &[u8], operation: &str, argument: &str, text: &str) -> Result<(), RequestError> {
    // A month is not an exact duration, so it remains text.
    let ttl = match humantime::parse_duration(text) {
        Ok(duration) if !text.ends_with('M') => TimeToLive::from(duration),
        _ => TimeToLive::from(text.to_owned()),
    };
    let request = match (operation, argument) {
        ("touch", _) => return cluster.touch(key, ttl).await,
        ("increment", "ttl") => return cluster.increment_with(key, 1, Some(ttl), &[]).await.map(drop),
        ("increment", _) => return cluster.increment_with(key, 1, None, &[(argument, text)]).await.map(drop),
        ("put", _) => Request::put(key, "2"),
        ("patch", _) => Request::patch(key, r#"[{"op":"replace","path":"","value":2}]"#),
        _ => Request::delete(key),
    };
    let request = match argument {
        "key" => request,
        "context" => request.context(text),
        "if-match" => request.header(IF_MATCH, text),
        _ => request.query(argument, text),
    };
    cluster.send(request).await.map(drop)
}

async fn state_of(cluster: &Cluster, key: &[u8]) -> String {
    let response = cluster.send(Request::get(key)).await.unwrap();
    if response.status == 404 {
        return "absent".to_owned();
    }
    let value = String::from_utf8_lossy(&response.body);
    let Some(expiry) = response.header("dunlin-expires-at") else { return format!("{value} never") };
    let remaining = humantime::parse_rfc3339(expiry).unwrap().duration_since(SystemTime::now()).unwrap();
    format!("{value} {:.0}", remaining.as_secs_f64() / 3600.0)
}
