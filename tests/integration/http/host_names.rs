//! The host names that a real node accepts.

use crate::support::manual_cluster::{Cluster, free_port_pair};
use crate::support::process::{BlockingClient, dunlin, wait_for};
use dunlin_client::{Client, Method, Request, Security};
use hyper::header::HOST;

#[test]
fn configured_names_are_accepted_and_any_name_once_a_user_exists() {
    let port = free_port_pair();
    let cluster = Cluster::init(&[("a", port)]);
    let mut certs = dunlin();
    certs.args(["certs", "http", "--node", "a", "--hosts", "127.0.0.1,certified.example", "--dir"]).arg(cluster.home());
    assert!(certs.output().unwrap().status.success());
    let file = |name: &str| cluster.home().join("a").join(name).to_str().unwrap().to_owned();
    let (certificate, key, advertised) = (file("http.pem"), file("http-key.pem"), format!("advertised.example:{port}"));
    let flags: [[&str; 2]; 4] = [
        ["--tls-http-certificate", &certificate],
        ["--tls-http-key", &key],
        ["--node-advertise-address", &advertised],
        ["--node-allowed-hosts", "listed.example,*.wild.example"],
    ];
    let node = cluster.serve("a", &flags.concat());
    let security = Security::default().authorities(&std::fs::read(file("ca.pem")).unwrap()).unwrap();
    let client = BlockingClient::of(Client::with_security([node.url().replace("http:", "https:")], security).unwrap());
    let status = |host: &str| client.send(Request::raw(Method::GET, "/cluster").header(HOST, host)).status.as_u16();
    let hosts = ["a", "certified.example", "advertised.example", "listed.example:1", "x.wild.example", "other.example"];
    assert_eq!(hosts.map(status), [200, 200, 200, 200, 200, 403]);

    let user = || {
        Request::raw(Method::PUT, "/admin/users/root").body(r#"{"password": "secret", "grants": [{"role": "admin"}]}"#)
    };
    wait_for("the user to be created", || client.send(user()).status.is_success().then_some(()));
    assert_eq!(status("other.example"), 401);
}
