//! One client that holds connections, listings or memory must not lock out others.

use super::fixture::*;
use crate::support::fake_core::{fake_view, http_state};
use crate::support::single_connection::SingleConnection;
use dunlin_client::{Method, Request};
use dunlin_host::process::wall_clock::system_wall_clock;
use dunlin_http::HttpLimits;
use dunlin_model::base::Key;
use dunlin_model::policy::Policies;
use dunlin_runtime::handle::{CoreHandle, REQUEST_QUEUE_CAPACITY};
use dunlin_service::auth::{AnonymousAccess, Authenticator, Caller};
use dunlin_service::kv::{GetRequest, Operation, Preconditions, ValueAttributes, Write, WriteRequest};
use futures_util::FutureExt;
use serde_json::json;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{mpsc, watch};

const MEBIBYTE: usize = 1 << 20;

const STREAM_VALUES: &str = "GET /kv?values=true HTTP/1.1\r\nHost: x\r\nAccept: application/x-ndjson\r\n\r\n";

/// Sends `request` on a new connection that buffers little of the response.
async fn send(api: &Api, request: &str) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(16 << 10).unwrap();
    let mut stream = socket.connect(api.address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

/// Like [`send`], but also reads the start of a 200 response.
async fn begin_download(api: &Api, request: &str) -> TcpStream {
    let (mut stream, mut status) = (send(api, request).await, [0; 12]);
    stream.read_exact(&mut status).await.unwrap();
    assert!(status.ends_with(b" 200"), "{}", String::from_utf8_lossy(&status));
    stream
}

/// Reads until the connection closes. Fails if it is reset.
async fn rest(mut stream: TcpStream) -> Result<String, ErrorKind> {
    let mut text = String::new();
    stream.read_to_string(&mut text).await.map(|_| text).map_err(|error| error.kind())
}

/// Stores keys that fill more than one chunk of a stream, and more than the socket buffers.
async fn store_many(api: &Api) {
    let put = |number: usize| json!({"op": "put", "key": format!("k{number:03}"), "value": "v".repeat(4_000)});
    let batch = json!({"ops": (0..300).map(put).collect::<Vec<_>>()}).to_string();
    assert_eq!(api.send(Request::raw(Method::POST, "/batch").body(batch)).await.status, 200);
}

async fn wait_for_pending_listings(api: &Api, count: usize) {
    while api.core.lock().unwrap().pending.as_ref().is_some_and(|pending| pending.len() < count) {
        tokio::task::yield_now().await;
    }
}

#[test]
fn new_client_is_served_however_the_other_connections_stall() {
    const LIMIT: usize = 8;
    with_limits(HttpLimits { max_connections: LIMIT, ..HttpLimits::default() }, VALUE_LIMIT, async |api| {
        api.put("/kv/large", &"v".repeat(MEBIBYTE)).await;
        let pipelined = "GET /openapi.json HTTP/1.1\r\nHost: x\r\n\r\n".repeat(100);
        for request in [
            "",
            "GET /livez HTTP/1.1\r\nHost: x\r\n\r\n",
            "GET /livez HTTP/1.1\r\nHo",
            "PUT /kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nabc",
            "GET /livez HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n",
            "GET /kv/large HTTP/1.1\r\nHost: x\r\n\r\n",
            &pipelined,
        ] {
            let mut stalled = Vec::new();
            for _ in 0..2 * LIMIT {
                stalled.push(send(&api, request).await);
            }
            let mut new = SingleConnection::open(api.address).await;
            assert_eq!(new.send(Method::GET, "/livez", "").await.status, 200, "{request}");
            assert!(new.send(Method::PUT, "/kv/new", "v").await.status.is_success(), "{request}");
        }
    });
}

#[test]
fn idle_connection_is_shed_with_a_503_before_an_older_upload() {
    with_limits(HttpLimits { max_connections: 2, ..HttpLimits::default() }, VALUE_LIMIT, async |api| {
        let head = "PUT /kv/k HTTP/1.1\r\nHost: x\r\nConnection: close\r\nExpect: 100-continue\r\nContent-Length: 1";
        let mut upload = send(&api, &format!("{head}\r\n\r\n")).await;
        upload.read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()]).await.unwrap();
        let idle = send(&api, "").await;
        let metrics = api.raw("GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await;
        assert!(metrics.contains("dunlin_http_connections_shed_total 1\n"), "{metrics}");
        let response = rest(idle).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 503 ") && response.contains("\"overloaded\""), "{response}");
        upload.write_all(b"v").await.unwrap();
        assert!(rest(upload).await.unwrap().starts_with("HTTP/1.1 201 "));
    });
}

#[test]
fn request_in_execution_keeps_its_connection_and_the_new_one_gets_503() {
    with_limits(HttpLimits { max_connections: 1, ..HttpLimits::default() }, VALUE_LIMIT, async |api| {
        api.core.lock().unwrap().pending = Some(Vec::new());
        let executing = send(&api, "GET /kv?timeout=60s HTTP/1.1\r\nHost: x\r\n\r\n").await;
        wait_for_pending_listings(&api, 1).await;
        for _ in 0..2 {
            let response = api.raw("").await;
            assert!(response.starts_with("HTTP/1.1 503 ") && response.contains("\"overloaded\""), "{response}");
        }
        // Dropping the reply channel makes the listing fail with 504.
        api.core.lock().unwrap().pending = None;
        let response = rest(executing).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 504 ") && response.contains("connection: close"), "{response}");
    });
}

#[test]
fn unread_listings_do_not_block_other_listings() {
    with_limits(HttpLimits { max_listings: 2, ..HttpLimits::default() }, VALUE_LIMIT, async |api| {
        store_many(&api).await;
        let mut stalled = Vec::new();
        for _ in 0..3 {
            stalled.push(begin_download(&api, STREAM_VALUES).await);
        }
        assert_eq!(api.get("/kv?limit=1").await.status, 200);
        let mut resumed = stalled.remove(0);
        resumed.write_all(b"GET /livez HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await.unwrap();
        assert_eq!(rest(resumed).await.unwrap().matches("\"key\":\"k").count(), 300);
    });
}

#[test]
fn oldest_unread_response_is_dropped_at_the_memory_limit() {
    with_limits(
        HttpLimits { max_buffered_response_bytes: 2 * MEBIBYTE, ..HttpLimits::default() },
        VALUE_LIMIT,
        async |api| {
            api.put("/kv/large", &"v".repeat(MEBIBYTE)).await;
            let mut stalled = Vec::new();
            for _ in 0..5 {
                stalled
                    .push(begin_download(&api, "GET /kv/large HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await);
            }
            assert!(rest(stalled.pop().unwrap()).await.unwrap().len() > MEBIBYTE);
            assert_eq!(rest(stalled.remove(0)).await.map(|text| text.len()), Err(ErrorKind::ConnectionReset));
        },
    );
}

#[test]
fn batch_values_beyond_the_shared_budget_get_503_and_the_budget_is_released() {
    with_limits(
        HttpLimits { max_buffered_response_bytes: 250_000, ..HttpLimits::default() },
        VALUE_LIMIT,
        async |api| {
            api.put("/kv/k", &"v".repeat(100_000)).await;
            let batch = json!({"ops": vec![json!({"op": "get", "key": "k"}); 3]}).to_string();
            for _ in 0..2 {
                let response = api.send(Request::raw(Method::POST, "/batch").body(batch.clone())).await.json().unwrap();
                assert_eq!([0, 1, 2].map(|index| response["results"][index]["status"].clone()), [200, 200, 503]);
            }
        },
    );
}

/// HTTP/1.0 has no chunked encoding, so a normal close would make the truncated listing look complete.
#[test]
fn aborted_stream_resets_an_http_1_0_connection() {
    let limits = HttpLimits { max_connections: 1, ..HttpLimits::default() };
    with_limits(limits, VALUE_LIMIT, async |api| {
        store_many(&api).await;
        let request = STREAM_VALUES.replace("HTTP/1.1", "HTTP/1.0");
        let complete = rest(begin_download(&api, &request).await).await.unwrap();
        assert_eq!(complete.matches("\"key\":\"k").count(), 300);
        let stalled = begin_download(&api, &request).await;
        assert!(api.raw("GET /livez HTTP/1.0\r\n\r\n").await.contains(" 200 "));
        assert_eq!(rest(stalled).await.map(|text| text.len()), Err(ErrorKind::ConnectionReset));
    });
}

#[tokio::test]
async fn concurrent_batches_leave_room_in_the_queue_for_single_requests() {
    let (commands, queue) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
    let core = CoreHandle::new(commands, watch::channel(status().into()).1, fake_view());
    let open = Authenticator::new(&Policies::default(), AnonymousAccess::Allowed, None);
    let service = http_state(core, open.into(), HttpLimits::default(), system_wall_clock).service;
    let get = |number: usize| GetRequest::new(Key::new(number.to_string().as_str()).unwrap(), Default::default());
    let caller = Caller::Unrestricted;
    let batch = |_| {
        Box::pin(service.execute(&caller, (0..32).map(get).map(Operation::Get), None, |_, _| ControlFlow::Continue(())))
    };
    let mut batches: Vec<_> = (0..100).map(batch).collect();
    // Nothing responds, so each batch submits as many operations as it may and then waits.
    assert!(batches.iter_mut().all(|batch| tokio::task::unconstrained(batch).now_or_never().is_none()));
    assert_eq!(queue.len(), 1_024);
    assert!(tokio::task::unconstrained(service.get(&caller, get(0))).now_or_never().is_none());
    assert_eq!(queue.len(), 1_025);
}

#[tokio::test]
async fn batch_starts_more_puts_at_once_only_while_the_node_has_few_in_progress() {
    let (commands, queue) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
    let core = CoreHandle::new(commands, watch::channel(status().into()).1, fake_view());
    let open = Authenticator::new(&Policies::default(), AnonymousAccess::Allowed, None);
    let service = http_state(core, open.into(), HttpLimits::default(), system_wall_clock).service;
    let put = |number: usize| {
        let key = Key::new(number.to_string().as_str()).unwrap();
        let request = WriteRequest::new(key, Default::default(), Preconditions::default());
        Operation::Write(request, Write::Put(ValueAttributes::default(), "value".into()))
    };
    let caller = Caller::Unrestricted;
    let batch = |_| Box::pin(service.execute(&caller, (0..320).map(put), None, |_, _| ControlFlow::Continue(())));
    let mut batches: Vec<_> = (0..3).map(batch).collect();
    let submitted = batches.iter_mut().map(|batch| {
        assert!(tokio::task::unconstrained(batch).now_or_never().is_none());
        queue.len()
    });
    assert_eq!(Vec::from_iter(submitted), [128, 160, 192]);
}
