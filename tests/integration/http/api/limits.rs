//! What is too long, too slow or too many.

use super::fixture::*;
use dunlin::client::{Method, Request};
use dunlin::runtime::http::{HttpLimits, MAX_HEADERS};
use serde_json::json;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[test]
fn value_lengths_are_limited_however_they_are_sent() {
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
            let answer = api.raw(chunked).await;
            assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{length}: {answer}");
        }
        let large = api.client.put(b"v", vec![7; VALUE_LIMIT + 1]).await.unwrap();
        assert_eq!(
            (told(&large), &large.json().unwrap()["limit"]),
            (problem(413, "value_too_large"), &json!(VALUE_LIMIT))
        );
    });
}

#[test]
fn a_body_needs_a_length_and_must_be_whole() {
    with_api(async |api| {
        let head = "PUT /kv/k HTTP/1.1\r\nHost: x\r\nConnection: close\r\n";
        let answer = api.raw(format!("{head}\r\n")).await;
        assert!(answer.starts_with("HTTP/1.1 411 ") && answer.contains("length_required"), "{answer}");
        let answer = api.raw(format!("{head}Content-Length: 0\r\n\r\n")).await;
        assert!(answer.starts_with("HTTP/1.1 201 "), "{answer}");
        let commands = api.commands();
        let answer = api.raw(format!("{head}Transfer-Encoding: chunked\r\n\r\nzz\r\n")).await;
        assert!(answer.starts_with("HTTP/1.1 400 ") && answer.contains("request_malformed"), "{answer}");
        assert_eq!(api.commands(), commands);
    });
}

#[test]
fn a_client_that_asks_first_is_told_before_it_sends() {
    with_api(async |api| {
        let head = format!("Content-Length: {}\r\nExpect: 100-continue\r\nConnection: close\r\n\r\n", VALUE_LIMIT + 1);
        let answer = api.raw(format!("PUT /kv/k HTTP/1.1\r\nHost: x\r\n{head}")).await;
        assert!(answer.starts_with("HTTP/1.1 413 "), "{answer}");
    });
}

#[test]
fn slow_heads_and_bodies_are_cut_off() {
    let short = Duration::from_millis(50);
    let limits = HttpLimits { header_timeout: short, body_timeout: short, ..HttpLimits::default() };
    with_limits(limits, VALUE_LIMIT, async |api| {
        let answer = api.raw("PUT /kv/k HTTP/1.1\r\nHost: x\r\n").await;
        assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 408"), "{answer}");
        let answer =
            api.raw("PUT /kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\nConnection: close\r\n\r\nabc").await;
        assert!(answer.starts_with("HTTP/1.1 408 ") && answer.contains("request_timeout"), "{answer}");
        assert_eq!(api.commands(), 0);
    });
}

#[test]
fn heads_are_limited_in_length_and_in_fields() {
    for limit in [HttpLimits::default().max_header_bytes, 100 << 10] {
        let limits = HttpLimits { max_header_bytes: limit, ..HttpLimits::default() };
        with_limits(limits, VALUE_LIMIT, async |api| {
            for (length, status) in [(limit - 1, 404), (limit, 404), (limit + 1, 431)] {
                let head = "GET /kv/k HTTP/1.1\r\nHost: x\r\nConnection: close\r\nA: ";
                let long = "x".repeat(length - head.len() - "\r\n\r\n".len());
                let answer = api.raw(format!("{head}{long}\r\n\r\n")).await;
                assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{length}: {answer}");
            }
        });
    }
    with_api(async |api| {
        for (fields, status) in [(MAX_HEADERS - 1, 404), (MAX_HEADERS, 404), (MAX_HEADERS + 1, 431)] {
            let others = "A: b\r\n".repeat(fields - 1);
            let answer = api.raw(format!("GET /kv/k HTTP/1.1\r\nConnection: close\r\n{others}\r\n")).await;
            assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{fields}: {answer}");
        }
    });
}

#[test]
fn batches_and_pages_are_as_large_as_the_node_allows() {
    const BATCH_BYTES: usize = 5_000;
    let limits = HttpLimits {
        max_batch_operations: 7,
        max_batch_bytes: BATCH_BYTES,
        max_page_keys: 2_000,
        ..HttpLimits::default()
    };
    with_limits(limits, VALUE_LIMIT, async |api| {
        let batch = |operations: usize, length: usize| {
            let ops = vec![json!({"op": "get", "key": ""}); operations];
            api.ask(Request::raw(Method::POST, "/batch").body(format!("{:length$}", json!({"ops": ops}).to_string())))
        };
        for (operations, status) in [(6, 200), (7, 200), (8, 400)] {
            assert_eq!(batch(operations, 0).await.status, status, "{operations}");
        }
        for (length, status) in [(BATCH_BYTES - 1, 200), (BATCH_BYTES, 200), (BATCH_BYTES + 1, 413)] {
            assert_eq!(batch(1, length).await.status, status, "{length}");
        }
        for (keys, status) in [(0, 400), (1, 200), (1_999, 200), (2_000, 200), (2_001, 400)] {
            assert_eq!(api.get(&format!("/kv?limit={keys}")).await.status, status, "{keys}");
        }
    });
}

#[test]
fn a_listing_too_many_is_told_503_until_another_ends() {
    with_limits(HttpLimits { max_listings: 2, ..HttpLimits::default() }, VALUE_LIMIT, async |api| {
        api.core.lock().unwrap().held = Some(Vec::new());
        let held = async {
            while api.core.lock().unwrap().held.as_ref().is_some_and(|held| held.len() < 2) {
                tokio::task::yield_now().await;
            }
            assert_eq!(told(&api.get("/kv").await), problem(503, "overloaded"));
            // Whoever waits for a core that is gone is answered, too.
            api.core.lock().unwrap().held = None;
        };
        let (first, second, ()) = tokio::join!(api.get("/kv"), api.get("/kv"), held);
        assert_eq!([&first, &second].map(told), [problem(504, "outcome_unknown"), problem(504, "outcome_unknown")]);
        assert_eq!(api.get("/kv").await.status, 200);
    });
}

#[test]
fn a_connection_too_many_is_told_503() {
    with_limits(HttpLimits { max_connections: 2, ..HttpLimits::default() }, VALUE_LIMIT, async |api| {
        assert_eq!(api.get("/livez").await.status, 200);
        let mut second = TcpStream::connect(api.address).await.unwrap();
        second.write_all(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        let mut begun = [0; 12];
        second.read_exact(&mut begun).await.unwrap();
        assert_eq!(&begun, b"HTTP/1.1 200");
        let mut refused = TcpStream::connect(api.address).await.unwrap();
        let mut answer = String::new();
        refused.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 503 ") && answer.contains("\"overloaded\""), "{answer}");
    });
}

#[test]
fn bodies_beyond_what_the_node_can_hold_are_shed_and_room_is_given_back() {
    with_limits(HttpLimits::default(), 1000, async |api| {
        for length in [999, 1000, 1000] {
            assert!(api.client.put(b"k", vec![7; length]).await.unwrap().status.is_success());
        }
        let shed = api.client.put(b"k", vec![7; 1001]).await.unwrap();
        assert_eq!(told(&shed), problem(503, "overloaded"));
        assert!(api.client.put(b"k", vec![7; 1000]).await.unwrap().status.is_success());
    });
}

#[test]
fn a_core_that_is_behind_sheds_what_does_not_fit_its_queue() {
    runtime().block_on(async {
        let (api, stop, served) = start(HttpLimits::default(), VALUE_LIMIT, false).await;
        let waiting = api.get("/kv/a?timeout=1ms");
        let shed = async {
            // The first request takes the queue's only place; whichever comes second is shed.
            let answer = api.get("/kv/b?timeout=1ms").await;
            (told(&answer), answer.header("retry-after").map(str::to_owned))
        };
        let (first, second) = tokio::join!(waiting, shed);
        let mut both = [told(&first), second.0];
        both.sort();
        assert_eq!(both, [problem(503, "overloaded"), problem(504, "outcome_unknown")]);
        drop(stop);
        served.await.unwrap();
    });
}

#[test]
fn a_shard_on_another_thread_is_heard_until_the_last_connection_is_closed() {
    runtime().block_on(async {
        let (api, stop, served) = start(HttpLimits::default(), VALUE_LIMIT, true).await;
        api.core.lock().unwrap().held = Some(Vec::new());
        let mut idle = TcpStream::connect(api.address).await.unwrap();
        let ends = async {
            while api.core.lock().unwrap().held.as_ref().is_some_and(Vec::is_empty) {
                tokio::task::yield_now().await;
            }
            drop(stop);
            // From now on nothing but the shard wakes the other connection before it is cut off.
            assert_eq!(idle.read(&mut [0]).await.unwrap(), 0);
            tokio::task::yield_now().await;
            let held = api.core.lock().unwrap().held.take();
            std::thread::spawn(|| drop(held)).join().unwrap();
        };
        let (answer, ()) = tokio::join!(api.raw("GET /kv?timeout=60s HTTP/1.1\r\nHost: x\r\n\r\n"), ends);
        assert!(answer.starts_with("HTTP/1.1 504"), "{answer}");
        served.await.unwrap();
    });
}
