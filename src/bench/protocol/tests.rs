use super::socket::Connector;
use super::*;
use dunlin_client::Security;
use std::io;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};

const GET: Request = Request::Get { key: "k" };

async fn connect(address: SocketAddr) -> io::Result<Socket> {
    Connector::new(&[], &Security::default()).unwrap().open(&format!("http://{address}").parse().unwrap()).await
}

/// Sends `requests` to a server that responds one byte at a time. Returns the outcomes and the bytes that it received.
async fn exchange(protocol: Protocol, requests: &[Request<'_>], responses: &[&[u8]]) -> (Vec<String>, Vec<u8>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut socket = connect(listener.local_addr().unwrap()).await.unwrap();
    let (mut server, _) = listener.accept().await.unwrap();
    let endpoint = Endpoint { protocol, headers: Vec::new(), query: String::new(), is_idempotent: false };
    let (mut outcomes, mut received, mut version) = (Vec::new(), Vec::new(), None);
    for (number, (mut request, response)) in (1..).zip(requests.iter().copied().zip(responses)) {
        if let Request::Put { key, value, .. } = request {
            request = Request::Put { key, value, version: version.as_ref() };
        }
        let respond = async {
            for byte in *response {
                server.write_u8(*byte).await.unwrap();
                tokio::task::yield_now().await;
            }
            if number == responses.len() {
                server.shutdown().await.unwrap();
            }
        };
        let (result, ()) = tokio::join!(endpoint.send(&mut socket, request), respond);
        outcomes.push(result.as_ref().map_or_else(ToString::to_string, |response| format!("{:?}", response.outcome)));
        version = result.ok().and_then(|response| response.version);
    }
    drop(socket);
    server.read_to_end(&mut received).await.unwrap();
    (outcomes, received)
}

#[tokio::test]
async fn fragmented_http_response_is_reassembled_and_truncated_response_fails() {
    let transaction = Request::Transaction { compares: &[], reads: &[], writes: &[] };
    let ok = b"HTTP/1.1 200 OK\r\nDunlin-Node: a\r\nContent-Length: 32\r\n\r\n{\"succeeded\":false,\"results\":[]}";
    let (outcomes, _) = exchange(Protocol::Dunlin, &[GET, transaction, GET], &[ok, ok, b"HTTP/1.1 2"]).await;
    assert_eq!(outcomes, ["Done", "comparison", "connection error: unexpected end of file"]);
}

#[tokio::test]
async fn response_of_another_server_is_a_failure() {
    let (outcomes, _) = exchange(Protocol::Dunlin, &[GET], &[b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"]).await;
    assert_eq!(outcomes, ["invalid response"]);
}

#[tokio::test]
async fn create_is_conditional() {
    let refusal = b"HTTP/1.1 412 Precondition Failed\r\nDunlin-Node: a\r\nContent-Length: 0\r\n\r\n";
    let (outcomes, sent) = exchange(Protocol::Dunlin, &[Request::Create { key: "k", value: b"v" }], &[refusal]).await;
    assert_eq!(outcomes, [RequestError::Status(412).to_string()]);
    assert_eq!(sent, b"PUT /kv/k HTTP/1.1\r\nIf-None-Match: *\r\nContent-Length: 1\r\n\r\nv");
}

#[tokio::test]
async fn redis_values_misses_and_errors_are_distinguished() {
    let (outcomes, sent) = exchange(Protocol::Redis, &[GET; 3], &[b"$2\r\n\r\n\r\n", b"$-1\r\n", b"-ERR\r\n"]).await;
    assert_eq!(outcomes, ["Done", "Miss", "error response"]);
    assert_eq!(sent, b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n".repeat(3));
}

#[tokio::test]
async fn pipeline_to_valkey_waits_for_a_replica_and_fails_with_any_command() {
    let batch = Request::Batch(&[Request::Delete { key: "a" }, Request::Delete { key: "b" }]);
    let responses: [&[u8]; 2] =
        [b"-ERR\r\n:1\r\n*2\r\n:1\r\n:0\r\n*2\r\n:1\r\n:1\r\n", b":1\r\n:0\r\n*2\r\n:1\r\n:2\r\n"];
    let (outcomes, sent) = exchange(Protocol::Valkey, &[batch; 2], &responses).await;
    assert_eq!(outcomes, ["error response", "Done"]);
    let deletes = "*2\r\n$3\r\nDEL\r\n$1\r\na\r\n*2\r\n$3\r\nDEL\r\n$1\r\nb\r\n";
    let wait = "*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n5\r\n";
    assert_eq!(String::from_utf8_lossy(&sent), [deletes, wait, wait, deletes, wait].concat());
}

#[tokio::test]
async fn batch_fails_with_any_operation() {
    let response = |second: u16| {
        let body = format!(r#"{{"results":[{{"status":200}},{{"status":{second}}}]}}"#);
        format!("HTTP/1.1 200 OK\r\nDunlin-Node: a\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
    };
    let batches = [Request::Batch(&[GET; 2]), Request::Batch(&[GET; 2]), Request::Batch(&[GET])];
    let (outcomes, sent) =
        exchange(Protocol::Dunlin, &batches, &[&response(404), &response(503), &response(200)]).await;
    assert_eq!(outcomes, ["Miss", "503", "invalid response"]);
    assert!(sent.ends_with(br#"{"ops":[{"op":"get","key":"k"}]}"#));
}

#[tokio::test]
async fn etcd_write_compares_the_revision_that_was_read() {
    let trailers = [0, 0, 0, 1, 5, 0, 0, 0, 1];
    let response = |message: &[u8]| {
        let length = message.len() as u8;
        [&[0, 0, length + 5, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, length], message, &trailers].concat()
    };
    // A header and a key with mod_revision 300, and a header alone.
    let (found, empty) = (response(b"\x0a\x00\x12\x06\x0a\x01k\x18\xac\x02"), response(b"\x0a\x00"));
    let put = Request::Put { key: "k", value: b"v", version: None };
    let (outcomes, sent) = exchange(Protocol::Etcd, &[GET, GET, GET, put], &[&trailers, &empty, &found, &empty]).await;
    assert_eq!(outcomes, ["error response", "Miss", "Done", "comparison"]);
    assert!(sent.ends_with(b"\x0a\x08\x10\x02\x1a\x01k\x30\xac\x02\x12\x08\x12\x06\x0a\x01k\x12\x01v"), "{sent:?}");
}

#[tokio::test]
async fn refused_connection_keeps_its_error_kind() {
    // Binding without listening reserves the port but refuses connections.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    assert_eq!(connect(socket.local_addr().unwrap()).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn etcd_json_response_may_be_chunked() {
    let transaction = Request::Transaction { compares: &[], reads: &["k".into()], writes: &[] };
    let chunked =
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nd\r\n{\"succeeded\":\r\n5\r\ntrue}\r\n0\r\n\r\n";
    let empty = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}";
    let (outcomes, sent) =
        exchange(Protocol::EtcdJson, &[transaction, GET, transaction], &[chunked, empty, empty]).await;
    assert_eq!(outcomes, ["Done", "Miss", "comparison"]);
    assert!(sent.ends_with(br#"{"compare":[],"success":[{"request_range":{"key":"aw=="}}]}"#));
}

#[tokio::test]
async fn scan_that_returns_too_few_keys_fails() {
    let scans = [2, 3].map(|expected| Request::Scan { prefix: "", start: "a", end: "z", limit: 3, expected });
    let page: &[u8] = b"HTTP/1.1 200 OK\r\nDunlin-Node: a\r\nContent-Length: 17\r\n\r\n{\"items\":[{},{}]}";
    // A data frame with two empty keys, and the trailers.
    let range: &[u8] = &[0, 0, 9, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 4, 0x12, 0, 0x12, 0, 0, 0, 0, 1, 5, 0, 0, 0, 1];
    for (protocol, response) in [(Protocol::Dunlin, page), (Protocol::Etcd, range)] {
        assert_eq!(exchange(protocol, &scans, &[response; 2]).await.0, ["Done", "too few keys"]);
    }
}
