//! Commands with several URLs, the first of which fails.

use crate::support::commands::{fails, path, succeeds};
use crate::support::manual_cluster::{Node, single_node};
use crate::support::requests::expect;
use dunlin_client::Request;
use dunlin_host::process::reserved_port::ReservedPort;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

/// Returns the URL of a fake node that passes the survey and the probe for the cluster of `like`, and sends `responses`
/// to the next requests. It then hangs for as long as the returned listener exists.
fn fake_node(like: &Node, responses: Vec<String>) -> (String, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (url, kept) = (format!("http://{}", listener.local_addr().unwrap()), listener.try_clone().unwrap());
    let live = response(like, 200);
    std::thread::spawn(move || {
        for response in [live.clone(), live].into_iter().chain(responses) {
            let (mut stream, _) = listener.accept().unwrap();
            BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    (url, kept)
}

fn response(like: &Node, status: u16) -> String {
    let id = like.cluster_id();
    format!("HTTP/1.1 {status} \r\ndunlin-cluster: {id}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
}

#[test]
fn commands_skip_a_node_that_is_down_or_hangs() {
    let (cluster, node) = single_node(&[]);
    let (down, file) = (ReservedPort::at(0).unwrap(), path(&cluster, "file"));
    let urls = format!("http://{}, {}", down.address(), node.url());
    let lines = "put k v; get k; get k --output FILE; list; find v; export; import /dev/null; backup --force --to FILE; \
        delete --prefix k --yes; restore FILE; delete k; shell; cluster status; namespace set n/ --ttl 1m";
    for line in lines.split("; ") {
        let words = line.split(' ').map(|word| if word == "FILE" { &file } else { word });
        succeeds(&Vec::from_iter(words.chain(["--url", &urls])));
    }
    let hanging = TcpListener::bind("127.0.0.1:0").unwrap();
    succeeds(&["put", "k", "v", "--url", &format!("http://{},{}", hanging.local_addr().unwrap(), node.url())]);
}

#[test]
fn only_safe_requests_are_repeated_after_the_loss_of_a_node() {
    let (cluster, node) = single_node(&[]);
    let urls = || format!("{},{}", fake_node(&node, vec![String::new()]).0, node.url());
    fails(&["put", "k", "v", "--url", &urls()], "may or may not have been applied");
    expect(201, node.send(Request::put(b"k", "v")));
    assert_eq!(succeeds(&["get", "k", "--url", &urls()]), "v");
    succeeds(&["cluster", "layout", "--url", &urls()]);
    succeeds(&["backup", "--to", &path(&cluster, "backup"), "--url", &urls()]);
}

#[test]
fn commands_leave_a_node_that_is_starting_or_begins_to_hang() {
    let (_cluster, node) = single_node(&[]);
    expect(201, node.send(Request::put(b"k", "v")));
    let starting = fake_node(&node, vec![response(&node, 503)]).0;
    succeeds(&["namespace", "list", "--url", &format!("{starting},{}", node.url())]);
    let (hanging, listener) = fake_node(&node, Vec::new());
    succeeds(&["find", "v", "--url", &format!("{hanging},{}", node.url())]);
    // A further probe shows that the command has not just waited for the timeout of its request.
    listener.set_nonblocking(true).unwrap();
    let mut requests =
        listener.incoming().map_while(Result::ok).filter_map(|stream| BufReader::new(stream).lines().next());
    assert!(requests.any(|line| line.unwrap().contains("/livez")));
}
