//! Revocation of work in progress, and the shares of users in a node's resources.

use crate::support::manual_cluster::{Cluster, Node, make_strong, single_node};
use crate::support::process::{BlockingClient, TIMEOUT, wait_for};
use crate::support::requests::{expect, expect_problem, keys, with_header};
use dunlin_client::{Client, Method, Request, Response, Security};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

/// The holder of an admin token.
struct User {
    id: String,
    token: String,
    url: String,
    client: BlockingClient,
}

fn post(path: &str, body: &Value) -> Request {
    Request::raw(Method::POST, path).body(body.to_string())
}

fn start(flags: &[&str]) -> ((Node, Cluster), User) {
    let (cluster, node) = single_node(flags);
    expect(200, make_strong(&node, "strong/"));
    let root = User::create(&node.url(), &BlockingClient::new([node.url()]));
    ((node, cluster), root)
}

impl User {
    fn create(url: &str, admin: &BlockingClient) -> User {
        let created =
            expect(201, admin.send(post("/admin/tokens", &json!({"grants": [{"role": "admin"}]})))).json().unwrap();
        let [id, token] = ["id", "token"].map(|name| created[name].as_str().unwrap().to_owned());
        let client =
            BlockingClient::of(Client::with_security([url], Security::default().token(&token).unwrap()).unwrap());
        User { id, token, url: url.into(), client }
    }

    fn other(&self) -> User {
        User::create(&self.url, &self.client)
    }

    fn revoke(&self, other: &User) {
        expect(204, self.client.send(Request::raw(Method::DELETE, format!("/admin/tokens/{}", other.id))));
    }

    fn send(&self, request: Request) -> Response {
        self.client.send(request)
    }

    fn begin(&self, settings: &Value) -> String {
        expect(201, self.send(post("/transactions", settings))).json().unwrap()["id"].as_str().unwrap().into()
    }

    /// Sends the headers of a request with a body of `length` bytes. The status 100 shows that its handler reads the body.
    fn open(&self, method: &str, path: &str, length: usize) -> BufReader<TcpStream> {
        let mut stream = TcpStream::connect(self.url.trim_start_matches("http://")).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let headers =
            format!("authorization: Bearer {}\r\ncontent-length: {length}\r\nexpect: 100-continue", self.token);
        write!(stream, "{method} {path} HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n\r\n").unwrap();
        BufReader::new(stream)
    }
}

fn status(stream: &mut BufReader<TcpStream>) -> u16 {
    let head: Vec<String> = stream.lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    head[0].split(' ').nth(1).unwrap().parse().unwrap()
}

#[test]
fn no_route_accepts_a_body_that_arrives_after_the_revocation() {
    let ((_cluster, root), mut refused) = (start(&[]), 0);
    for (method, path, _) in
        dunlin_http::api().permissions().iter().filter(|(method, ..)| !["GET", "HEAD"].contains(method))
    {
        let eve = root.other();
        let mut stream = eve.open(method, &path.replace(['{', '}'], ""), 2);
        if status(&mut stream) == 100 {
            root.revoke(&eve);
            stream.get_mut().write_all(b"{}").unwrap();
            assert_eq!(status(&mut stream), 401, "{method} {path}");
            refused += 1;
        }
    }
    assert!(refused >= 15, "only {refused} routes read a body");
}

#[test]
fn revocation_ends_stalled_uploads_downloads_watches_and_transactions() {
    let (_cluster, root) = start(&["--limits-write-timeout", "10m", "--limits-body-timeout", "10m"]);
    let (eve, size) = (root.other(), 16 << 20);
    expect(201, eve.send(Request::put(b"large", vec![0; size])));
    let [mut upload, mut download, mut watch] =
        [eve.open("PUT", "/kv/k", size), eve.open("GET", "/kv/large", 0), eve.open("GET", "/watch", 0)];
    assert_eq!([&mut upload, &mut download, &mut watch].map(status), [100, 200, 200]);
    let kept = root.begin(&json!({"ttl": "1h"}));
    eve.begin(&json!({"ttl": "1h"}));
    root.revoke(&eve);

    assert_eq!(status(&mut upload), 401);
    watch.read_to_end(&mut Vec::new()).unwrap();
    wait_for("the download to be reset", || download.get_ref().take_error().unwrap());
    wait_for("the transaction to end", || {
        let open = root.send(Request::raw(Method::GET, "/transactions")).json().unwrap();
        (open["transactions"][0]["id"] == kept && open["transactions"][1].is_null()).then_some(())
    });
}

#[test]
fn revoked_waiter_for_a_lock_gets_401() {
    let (_cluster, root) = start(&[]);
    let eve = root.other();
    expect(200, root.send(post("/locks/acquire", &json!({"key": "strong/lock", "holder": "root", "ttl": "1h"}))));
    let body = json!({"key": "strong/lock", "holder": "eve", "wait": "60s"}).to_string();
    let mut waiter = eve.open("POST", "/locks/acquire", body.len());
    assert_eq!(status(&mut waiter), 100);
    waiter.get_mut().write_all(body.as_bytes()).unwrap();
    wait_for("the waiter to join the queue", || {
        (root.send(Request::get(b"strong/lock#dunlin-queue")).status == 200).then_some(())
    });
    root.revoke(&eve);
    assert_eq!(status(&mut waiter), 401);
}

#[test]
fn user_who_exhausts_transactions_leaves_a_share_for_others() {
    let (_cluster, bob) = start(&[]);
    let eve = bob.other();
    let exclusive = |number: usize| json!({"ttl": "1h", "exclusive": format!("strong/{number}/")});
    (0..64).for_each(|number| _ = eve.begin(&exclusive(number)));
    expect_problem(429, "too_many_requests", eve.send(post("/transactions", &exclusive(64))));
    bob.begin(&exclusive(64));

    let put = |id: &str, key: u8, bytes| {
        with_header(Request::put(format!("strong/k{key}").as_bytes(), vec![0; bytes]), "dunlin-transaction", id)
    };
    let is_full = (0..65).any(|_| {
        let id = eve.begin(&json!({"ttl": "1h"}));
        (0..4).any(|key| eve.send(put(&id, key, 1 << 20)).status == 429)
    });
    assert!(is_full);
    expect(201, bob.send(put(&bob.begin(&json!({})), 0, 1 << 20)));
}

#[test]
fn slow_expressions_do_not_block_other_users() {
    let (_cluster, bob) = start(&["--limits-max-listings", "2"]);
    let (eve, text): (_, Vec<u8>) = (bob.other(), (0..1 << 20).map(|_| b'a' + rand::random::<u8>() % 2).collect());
    expect(201, eve.send(Request::put(b"eve/k", text)));
    expect(201, bob.send(Request::put(b"bob/k", "x")));
    let query = |prefix, pattern| json!({"prefix": prefix, "where": [{"matches": pattern}]});
    let slow = query("eve/", "a[ab]{990}[cd]").to_string();
    let running = [(); 8].map(|()| {
        let mut stream = eve.open("POST", "/query?timeout=60s", slow.len());
        assert_eq!(status(&mut stream), 100);
        stream.get_mut().write_all(slow.as_bytes()).unwrap();
        stream
    });
    let find = post("/query", &query("bob/", "x"));
    assert_eq!(keys(&expect(200, bob.send(find.clone())).json().unwrap()), ["bob/k"]);
    drop(running);
    // This query waits for the same user's queued pages, but must not wait for the timeout of their queries.
    let found = expect(200, eve.send(find.query("timeout", "30s")));
    assert_eq!(keys(&found.json().unwrap()), ["bob/k"], "the work of a disconnected client stops");
}
