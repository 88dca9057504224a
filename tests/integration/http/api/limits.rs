//! Size, time and concurrency limits.

use super::fixture::*;
use crate::support::process::runtime;
use crate::support::requests::status_and_code;
use dunlin_client::{Method, Request};
use dunlin_http::{HttpLimits, MAX_BATCH_BYTES, MAX_HEADER_BYTES, MAX_HEADERS};
use serde_json::json;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[test]
fn value_size_is_limited_with_content_length_and_chunked_encoding() {
    with_api(async |api| {
        for (length, status) in [(0, 201), (VALUE_LIMIT - 1, 204), (VALUE_LIMIT, 204), (VALUE_LIMIT + 1, 413)] {
            assert_eq!(api.client.put(b"v", vec![7; length]).await.unwrap().status, status, "{length}");
            let mut chunked =
                b"PUT /kv/c HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n".to_vec();
            for piece in vec![7u8; length].chunks(100_000) {
                chunked.extend(format!("{:x}\r\n", piece.len()).into_bytes());
                chunked.extend_from_slice(piece);
                chunked.extend_from_slice(b"\r\n");
            }
            chunked.extend_from_slice(b"0\r\n\r\n");
            let response = api.raw(chunked).await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{length}: {response}");
        }
        let large = api.client.put(b"v", vec![7; VALUE_LIMIT + 1]).await.unwrap();
        assert_eq!(
            (status_and_code(&large), &large.json().unwrap()["limit"]),
            (problem(413, "value_too_large"), &json!(VALUE_LIMIT))
        );
    });
}

#[test]
fn body_needs_a_length_and_valid_framing() {
    with_api(async |api| {
        let head = "PUT /kv/k HTTP/1.1\r\nHost: x\r\nConnection: close\r\n";
        let response = api.raw(format!("{head}\r\n")).await;
        assert!(response.starts_with("HTTP/1.1 411 ") && response.contains("length_required"), "{response}");
        let response = api.raw(format!("{head}Content-Length: 0\r\n\r\n")).await;
        assert!(response.starts_with("HTTP/1.1 201 "), "{response}");
        let commands = api.commands();
        let response = api.raw(format!("{head}Transfer-Encoding: chunked\r\n\r\nzz\r\n")).await;
        assert!(response.starts_with("HTTP/1.1 400 ") && response.contains("request_malformed"), "{response}");
        assert_eq!(api.commands(), commands);
    });
}

#[test]
fn oversized_body_is_rejected_before_100_continue() {
    with_api(async |api| {
        let head = format!("Content-Length: {}\r\nExpect: 100-continue\r\nConnection: close\r\n\r\n", VALUE_LIMIT + 1);
        let response = api.raw(format!("PUT /kv/k HTTP/1.1\r\nHost: x\r\n{head}")).await;
        assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
    });
}

#[test]
fn slow_headers_and_bodies_time_out() {
    let short = Duration::from_millis(50);
    let limits = HttpLimits { header_timeout: short, body_timeout: short, ..HttpLimits::default() };
    with_limits(limits, VALUE_LIMIT, async |api| {
        let response = api.raw("PUT /kv/k HTTP/1.1\r\nHost: x\r\n").await;
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 408"), "{response}");
        let response =
            api.raw("PUT /kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\nConnection: close\r\n\r\nabc").await;
        assert!(response.starts_with("HTTP/1.1 408 ") && response.contains("request_timeout"), "{response}");
        assert_eq!(api.commands(), 0);
    });
}

#[test]
fn header_size_and_count_are_limited() {
    with_api(async |api| {
        for (length, status) in [(MAX_HEADER_BYTES - 1, 404), (MAX_HEADER_BYTES, 404), (MAX_HEADER_BYTES + 1, 431)] {
            let head = "GET /kv/k HTTP/1.1\r\nHost: x\r\nConnection: close\r\nA: ";
            let long = "x".repeat(length - head.len() - "\r\n\r\n".len());
            let response = api.raw(format!("{head}{long}\r\n\r\n")).await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{length}: {response}");
        }
        for (fields, status) in [(MAX_HEADERS - 1, 404), (MAX_HEADERS, 404), (MAX_HEADERS + 1, 431)] {
            let others = "A: b\r\n".repeat(fields - 1);
            let response = api.raw(format!("GET /kv/k HTTP/1.1\r\nConnection: close\r\n{others}\r\n")).await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{fields}: {response}");
        }
    });
}

#[test]
fn batch_and_page_sizes_are_limited() {
    with_limits(HttpLimits::default(), 2 * MAX_BATCH_BYTES, async |api| {
        let batch = |operations: usize, length: usize| {
            let ops = vec![json!({"op": "get", "key": ""}); operations];
            let body = json!({"ops": ops}).to_string();
            let padding = " ".repeat(length.saturating_sub(body.len()));
            api.send(Request::raw(Method::POST, "/batch").body(body + &padding))
        };
        for (operations, status) in [(999, 200), (1_000, 200), (1_001, 400)] {
            assert_eq!(batch(operations, 0).await.status, status, "{operations}");
        }
        for length in [MAX_BATCH_BYTES - 1, MAX_BATCH_BYTES] {
            assert_eq!(batch(1, length).await.status, 200, "{length}");
        }
        let head = format!("Content-Length: {}\r\nExpect: 100-continue\r\nConnection: close", MAX_BATCH_BYTES + 1);
        let response = api.raw(format!("POST /batch HTTP/1.1\r\nHost: x\r\n{head}\r\n\r\n")).await;
        assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
        for (keys, status) in [(0, 400), (1, 200), (999, 200), (1_000, 200), (1_001, 400)] {
            assert_eq!(api.get(&format!("/kv?limit={keys}")).await.status, status, "{keys}");
        }
    });
}

#[test]
fn listing_over_the_limit_gets_503_until_another_ends() {
    with_limits(HttpLimits { max_listings: 2, ..HttpLimits::default() }, VALUE_LIMIT, async |api| {
        api.core.lock().unwrap().pending = Some(Vec::new());
        let pending = async {
            while api.core.lock().unwrap().pending.as_ref().is_some_and(|pending| pending.len() < 2) {
                tokio::task::yield_now().await;
            }
            assert_eq!(status_and_code(&api.get("/kv?timeout=10ms").await), problem(503, "overloaded"));
            // Dropping the reply channels makes the parked listings fail with 504.
            api.core.lock().unwrap().pending = None;
        };
        let (first, second, ()) = tokio::join!(api.get("/kv"), api.get("/kv"), pending);
        assert_eq!(
            [&first, &second].map(status_and_code),
            [problem(504, "outcome_unknown"), problem(504, "outcome_unknown")]
        );
        assert_eq!(api.get("/kv").await.status, 200);
    });
}

#[test]
fn body_over_the_budget_gets_503_and_the_budget_is_released() {
    with_limits(HttpLimits::default(), 1000, async |api| {
        for length in [999, 1000, 1000] {
            assert!(api.client.put(b"k", vec![7; length]).await.unwrap().status.is_success());
        }
        let shed = api.client.put(b"k", vec![7; 1001]).await.unwrap();
        assert_eq!(status_and_code(&shed), problem(503, "overloaded"));
        assert!(api.client.put(b"k", vec![7; 1000]).await.unwrap().status.is_success());
    });
}

#[test]
fn request_gets_503_when_the_core_queue_is_full() {
    runtime().block_on(async {
        let (api, stop, served) = start(HttpLimits::default(), VALUE_LIMIT, false).await;
        let waiting = api.get("/kv/a?timeout=1ms");
        let shed = async {
            // The queue holds one request, so whichever request arrives second is rejected.
            let response = api.get("/kv/b?timeout=1ms").await;
            (status_and_code(&response), response.header("retry-after").map(str::to_owned))
        };
        let (first, second) = tokio::join!(waiting, shed);
        let mut both = [status_and_code(&first), second.0];
        both.sort();
        assert_eq!(both, [problem(503, "overloaded"), problem(504, "outcome_unknown")]);
        drop(stop);
        served.await.unwrap();
    });
}

#[test]
fn post_with_an_unknown_outcome_names_its_key() {
    runtime().block_on(async {
        let (api, stop, served) = start(HttpLimits::default(), VALUE_LIMIT, false).await;
        let response = api.send(Request::raw(Method::POST, "/kv?prefix=a/&timeout=1ms")).await;
        assert_eq!(status_and_code(&response), problem(504, "outcome_unknown"));
        let key = response.problem().unwrap().key.unwrap();
        assert_eq!(response.header("location").unwrap(), format!("/kv/{key}"));
        drop(stop);
        served.await.unwrap();
    });
}

#[test]
fn error_that_names_the_unit_of_a_timeout_arrives_whole() {
    // Requests for one key bypass the router, which sets `Content-Length` on its responses.
    for path in ["/kv/a?timeout=1", "/kv?timeout=1"] {
        runtime().block_on(async {
            let (api, stop, served) = start(HttpLimits::default(), VALUE_LIMIT, false).await;
            let detail = api.get(path).await.problem().unwrap().detail;
            assert!(detail.ends_with("write 1s for seconds"), "{path}: {detail}");
            drop(stop);
            served.await.unwrap();
        });
    }
}

#[test]
fn cross_thread_wakeups_work_until_the_last_connection_closes() {
    runtime().block_on(async {
        let (api, stop, served) = start(HttpLimits::default(), VALUE_LIMIT, true).await;
        api.core.lock().unwrap().pending = Some(Vec::new());
        let mut idle = TcpStream::connect(api.address).await.unwrap();
        let ends = async {
            while api.core.lock().unwrap().pending.as_ref().is_some_and(Vec::is_empty) {
                tokio::task::yield_now().await;
            }
            drop(stop);
            // After the idle connection closes, only the wake-up from the other thread can complete the listing.
            idle.read_to_end(&mut Vec::new()).await.unwrap();
            tokio::task::yield_now().await;
            let pending = api.core.lock().unwrap().pending.take();
            std::thread::spawn(|| drop(pending)).join().unwrap();
        };
        let (response, ()) = tokio::join!(api.raw("GET /kv?timeout=60s HTTP/1.1\r\nHost: x\r\n\r\n"), ends);
        assert!(response.starts_with("HTTP/1.1 504"), "{response}");
        served.await.unwrap();
    });
}

#[test]
fn body_that_keeps_arriving_outlasts_the_timeout() {
    let limits = HttpLimits { body_timeout: Duration::from_secs(1), ..HttpLimits::default() };
    with_limits(limits, VALUE_LIMIT, async |api| {
        let mut stream = TcpStream::connect(api.address).await.unwrap();
        stream.write_all(b"PUT /kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: 600000\r\n\r\n").await.unwrap();
        for _ in 0..30 {
            tokio::time::sleep(Duration::from_millis(50)).await;
            stream.write_all(&[0; 20_000]).await.unwrap();
        }
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 201");
    });
}
