//! A change that takes access away responds only when no node serves that access any more (lease rule).

use crate::support::commands::succeeds;
use crate::support::manual_cluster::{Cluster, Node, free_port_pair};
use crate::support::process::wait_for;
use crate::support::requests::{expect, expect_problem, with_header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dunlin_client::{Method, Request, Response};
use dunlin_core::control::POLICY_LEASE;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpStream, UdpSocket};
use std::time::Instant;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Starts three nodes. Also returns the peer port of the last.
fn three_nodes() -> (Cluster, [Node; 3], u16) {
    let ports = NAMES.map(|name| (name, free_port_pair()));
    let cluster = Cluster::init(&ports);
    let nodes = NAMES.map(|name| cluster.serve(name, &[]));
    nodes.iter().for_each(|node| node.wait_ready().wait_for_members(&NAMES));
    (cluster, nodes, ports[2].1)
}

fn send_as(node: &Node, authorization: &str, request: Request) -> Response {
    node.send(with_header(request, "authorization", authorization))
}

fn request(method: Method, path: &str, body: &Value) -> Request {
    let request = Request::raw(method, path);
    if body.is_null() { request } else { request.json(body) }
}

fn bearer(token: &Value) -> String {
    format!("Bearer {}", token["token"].as_str().unwrap())
}

/// Sends the headers of a request, and returns its connection.
fn begin(node: &Node, authorization: &str, line: &str, length: usize) -> TcpStream {
    let mut stream = TcpStream::connect(node.url().trim_start_matches("http://")).unwrap();
    let headers = format!("Host: localhost\r\nAuthorization: {authorization}\r\nContent-Length: {length}");
    write!(stream, "{line} HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
    stream
}

/// Pauses a node and fills the buffer of its peer socket, so that it never receives what its peers send meanwhile.
fn isolate(node: &Node, port: u16) {
    node.signal(Signal::STOP);
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    for (size, count) in [(8_000, 4_000), (1, 1_000)] {
        for _ in 0..count {
            socket.send_to(&vec![0; size], ("127.0.0.1", port)).unwrap();
        }
    }
}

#[test]
fn cut_off_node_serves_no_access_whose_end_has_returned() {
    let (_cluster, [a, b, c], port) = three_nodes();
    let admin_role = json!({"grants": [{"role": "admin"}]});
    let root = bearer(&expect(201, a.send(request(Method::POST, "/admin/tokens", &admin_role))).json().unwrap());
    let change = |method, path: &str, body: &Value| {
        let response = send_as(&a, &root, request(method, path, body));
        assert!(response.status.is_success(), "{path}: {response:?}");
        response.json().unwrap_or_default()
    };
    let tokens = [(); 2].map(|()| change(Method::POST, "/admin/tokens", &admin_role));
    let [revoked, repeated] = tokens.each_ref().map(|token| format!("/admin/tokens/{}", token["id"].as_str().unwrap()));
    let mut holders = tokens.each_ref().map(bearer).to_vec();
    for name in ["removed", "rekeyed", "narrowed"] {
        change(
            Method::PUT,
            &format!("/admin/users/{name}"),
            &json!({"password": "old", "grants": [{"role": "write"}]}),
        );
        holders.push(format!("Basic {}", STANDARD.encode(format!("{name}:old"))));
    }
    holders.push(bearer(&change(
        Method::POST,
        "/auth/scoped-tokens",
        &json!({"prefix": "k", "role": "read", "ttl": "1h"}),
    )));
    change(Method::PUT, "/admin/restores/old", &json!({"prefix": "r/", "forced": false, "token_hash": "0".repeat(64)}));
    change(Method::PUT, "/kv/key?w=all", &json!("value"));
    let read = |holder: &String| send_as(&c, holder, Request::get(b"key").query("r", "1")).status.as_u16();
    assert_eq!(Vec::from_iter(holders.iter().map(read)), [200; 6]);
    let ttl = r#"{"ttl_ms": 1000}"#;
    let mut slow = begin(&c, &holders[0], "PUT /admin/namespaces/k", ttl.len());
    // The node has seen those headers once it has answered a later request.
    read(&root);

    isolate(&c, port);
    let abandoned = begin(&a, &root, &format!("DELETE {repeated}"), 0);
    wait_for("the revocation", || (send_as(&a, &holders[1], Request::get(b"key")).status == 401).then_some(()));
    drop(abandoned);
    std::thread::scope(|scope| {
        scope
            .spawn(|| succeeds(&["user", "remove", "removed", "--url", &b.url(), "--token", &root["Bearer ".len()..]]));
        for (method, path, body) in [
            (Method::DELETE, revoked.as_str(), Value::Null),
            (Method::DELETE, repeated.as_str(), Value::Null),
            (Method::DELETE, "/admin/users/removed", Value::Null),
            (Method::PATCH, "/admin/users/rekeyed", json!({"password": "new"})),
            (Method::PUT, "/admin/users/narrowed", json!({"grants": [{"role": "read", "prefix": "other/"}]})),
            (Method::POST, "/admin/rotate", Value::Null),
            (Method::POST, "/admin/credentials", json!({"users": {}, "tokens": {}})),
            (Method::DELETE, "/admin/restores/old", Value::Null),
        ] {
            scope.spawn(move || {
                let started = Instant::now();
                change(method, path, &body);
                assert!(started.elapsed() >= POLICY_LEASE, "{path} has returned while the node could have a lease");
            });
        }
    });
    wait_for("the audit entries of the abandoned and the repeated request", || {
        let is_entry = |line: &&str| ["dunlin::audit", &repeated, "status=204"].iter().all(|part| line.contains(part));
        (a.log().lines().filter(is_entry).count() == 2).then_some(())
    });

    drop((a, b));
    c.signal(Signal::CONT);
    assert_eq!(Vec::from_iter(holders.iter().map(read)), [503; 6]);
    slow.write_all(ttl.as_bytes()).unwrap();
    let status = BufReader::new(slow).lines().next().unwrap().unwrap();
    assert_eq!(status, "HTTP/1.1 503 Service Unavailable");
}

#[test]
fn authentication_is_not_reported_as_on_while_a_node_may_serve_anyone() {
    let (cluster, [a, b, c], _) = three_nodes();
    drop(c);
    let root = format!("Basic {}", STANDARD.encode("root:secret"));
    let create =
        request(Method::PUT, "/admin/users/root", &json!({"password": "secret", "grants": [{"role": "admin"}]}));
    let problem = expect_problem(504, "outcome_unknown", a.send(create.clone()));
    assert_eq!([&problem["acks"], &problem["required"]], [2, 3]);
    assert!(a.wait_for_log("dunlin::audit").contains(r#""role":"admin""#));
    expect(401, b.send(Request::get(b"key")));
    let enable = request(Method::PUT, "/admin/auth", &json!({"enabled": true}));
    std::thread::scope(|scope| {
        scope.spawn(|| expect_problem(504, "outcome_unknown", send_as(&b, &root, create)));
        expect_problem(504, "outcome_unknown", send_as(&b, &root, enable.clone()));
    });

    let c = cluster.serve("c", &[]);
    c.wait_ready();
    expect(204, send_as(&a, &root, enable));
    expect(401, c.send(Request::get(b"key")));
    drop(c);
    expect(201, send_as(&a, &root, request(Method::POST, "/admin/tokens", &json!({"grants": [{"role": "read"}]}))));
}

#[test]
fn node_that_has_never_run_does_not_delay_authentication() {
    let cluster = Cluster::init(&NAMES.map(|name| (name, free_port_pair())));
    let [a, _b] = ["a", "b"].map(|name| cluster.serve(name, &[]));
    a.wait_ready();
    succeeds(&["token", "create", "--role", "admin", "--url", &a.url()]);
    let c = cluster.serve("c", &[]);
    c.url();
    wait_for("the new node to require credentials", || {
        let status = c.send(Request::get(b"key").query("r", "1")).status;
        assert!(status == 503 || status == 401, "{status}");
        (status == 401).then_some(())
    });
}

#[test]
fn revocation_is_not_confirmed_while_a_silent_node_may_serve_sloppy_keys() {
    let (_cluster, [a, _b, c], _) = three_nodes();
    let admin_role = json!({"grants": [{"role": "admin"}]});
    let root = bearer(&expect(201, a.send(request(Method::POST, "/admin/tokens", &admin_role))).json().unwrap());
    let token = expect(201, send_as(&a, &root, request(Method::POST, "/admin/tokens", &admin_role))).json().unwrap();
    let sloppy = request(Method::PUT, "/admin/namespaces/cart/", &json!({"sloppy": true}));
    assert!(send_as(&a, &root, sloppy).status.is_success());
    let id = token["id"].as_str().unwrap();
    let revoke = Request::raw(Method::DELETE, format!("/admin/tokens/{id}"));

    c.signal(Signal::STOP);
    let problem = expect_problem(504, "outcome_unknown", send_as(&a, &root, revoke.clone()));
    assert_eq!([&problem["acks"], &problem["required"]], [2, 3]);
    assert!(a.wait_for_log("applied; waiting for other nodes").contains(id));
    c.signal(Signal::CONT);
    wait_for("the confirmation", || (send_as(&a, &root, revoke.clone()).status == 204).then_some(()));
    expect(401, send_as(&c, &bearer(&token), Request::get(b"cart/1")));
}

#[test]
fn node_that_has_missed_a_token_revokes_it() {
    let (_cluster, [a, _b, c], port) = three_nodes();
    let admin_role = json!({"grants": [{"role": "admin"}]});
    let root = bearer(&expect(201, a.send(request(Method::POST, "/admin/tokens", &admin_role))).json().unwrap());
    isolate(&c, port);
    let token = expect(201, send_as(&a, &root, request(Method::POST, "/admin/tokens", &admin_role))).json().unwrap();
    let path = format!("/admin/tokens/{}", token["id"].as_str().unwrap());
    let queued = begin(&c, &root, &format!("DELETE {path}"), 0);
    c.signal(Signal::CONT);
    let status = BufReader::new(queued).lines().next().unwrap().unwrap();
    assert!(!status.contains(" 404 "), "{status}");
    wait_for("the revocation", || {
        (send_as(&c, &root, Request::raw(Method::DELETE, &path)).status == 204).then_some(())
    });
    expect(401, send_as(&a, &bearer(&token), Request::get(b"key")));
}
