//! Listing and revoking client certificates.

use crate::support::manual_cluster::{Node, free_port_pair};
use crate::support::process::{BlockingClient, dunlin, runtime, wait_for};
use dunlin_client::{Client, Cluster, Method, Request, Security};
use dunlin_host::tls::certificates::Authority;
use dunlin_model::base::ClusterId;
use serde_json::Value;
use std::fs;
use tempfile::TempDir;

/// A node that accepts client certificates, with the users `root` and `ada`.
struct Fixture {
    node: Node,
    home: TempDir,
}

impl Fixture {
    fn start() -> Fixture {
        let (home, nodes) = (tempfile::tempdir().unwrap(), format!("a=127.0.0.1:{}", free_port_pair()));
        let init = ["cluster", "init", "--https", "--replicas", "1", "--nodes", &nodes, "--dir", "c"];
        assert!(dunlin().current_dir(&home).args(init).output().unwrap().status.success());
        let mut serve = dunlin();
        serve.args(["serve", "--node-http-address", "127.0.0.1:0", "--config"]).arg(home.path().join("c/a/node.toml"));
        serve.arg("--tls-http-client-ca").arg(home.path().join("c/ca.pem"));
        let fixture = Fixture { node: Node::start(serve), home };
        let client = fixture.client(Security::default());
        wait_for("readiness", || client.send(Request::raw(Method::GET, "/readyz")).status.is_success().then_some(()));
        fixture.run("user add root --role admin --no-password");
        fixture.run("user add ada --role read --no-password");
        fixture
    }

    fn url(&self) -> String {
        self.node.url().replace("http:", "https:")
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.home.path().join("c").join(name)).unwrap()
    }

    fn client(&self, security: Security) -> BlockingClient {
        let security = security.authorities(self.read("ca.pem").as_bytes()).unwrap();
        BlockingClient::of(Client::with_security([self.url()], security).unwrap())
    }

    /// Runs a command as an admin.
    fn run(&self, line: &str) -> String {
        let mut command = dunlin();
        command
            .current_dir(&self.home)
            .args(line.split(' '))
            .env("DUNLIN_URL", self.url())
            .env("DUNLIN_CA", "c/ca.pem");
        let output = command.env("DUNLIN_TOKEN", self.read("a/data/admin-token")).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Issues a certificate offline, and returns a client that uses it.
    fn issue(&self) -> BlockingClient {
        let issue = ["certs", "client", "--user", "ada", "--dir", "c"];
        assert!(dunlin().current_dir(&self.home).args(issue).output().unwrap().status.success());
        let (certificate, key) = (self.read("clients/ada/certificate.pem"), self.read("clients/ada/key.pem"));
        self.client(Security::default().certificate(certificate.as_bytes(), key.as_bytes()).unwrap())
    }

    fn listed(&self) -> Vec<Value> {
        serde_json::from_str::<Value>(&self.run("certs list --json")).unwrap()["certificates"]
            .as_array()
            .unwrap()
            .clone()
    }
}

fn status(client: &BlockingClient) -> u16 {
    client.send(Request::raw(Method::GET, "/whoami")).status.as_u16()
}

#[test]
fn certificates_are_revoked_individually_and_backed_up() {
    let fixture = Fixture::start();
    let [used, kept, unused] = [(); 3].map(|()| fixture.issue());
    assert_eq!(status(&used), 200);
    fixture.run(&format!("certs revoke {}", fixture.listed()[0]["id"].as_str().unwrap()));
    fixture.run("certs revoke c/clients/ada/certificate.pem");
    fixture.run("certs register c/clients/ada/certificate.pem");
    assert_eq!([&used, &kept, &unused].map(status), [401, 200, 401]);
    fixture.run("certs client --user ada --dir c");
    assert_eq!(fixture.listed().len(), 4);

    fixture.run("token create --role read");
    assert!(fixture.run("token list").contains("node admin token"));
    fixture.run("backup --to saved");
    let restored = Fixture::start();
    restored.run(&format!("restore {}", fixture.home.path().join("saved").display()));
    assert_eq!(restored.listed(), fixture.listed());
}

#[test]
fn revocation_ends_the_transactions_of_a_certificate() {
    let fixture = Fixture::start();
    let [kept, revoked] = [(); 2].map(|()| fixture.issue());
    assert_eq!(revoked.send(Request::raw(Method::POST, "/transactions").body(r#"{"ttl": "1h"}"#)).status, 201);
    let is_open =
        || kept.send(Request::raw(Method::GET, "/transactions")).json().unwrap()["transactions"][0].is_object();
    assert!(is_open());
    fixture.run("certs revoke c/clients/ada/certificate.pem");
    wait_for("the end of the transaction", || (!is_open()).then_some(()));
}

#[test]
fn certificates_of_a_removed_user_do_not_pass_to_a_new_user_with_that_name() {
    let fixture = Fixture::start();
    let [used, unused] = [(); 2].map(|()| fixture.issue());
    assert_eq!(status(&used), 200);
    fixture.run("user remove ada");
    assert_eq!(fixture.listed()[0]["revoked"], true);
    let new = fixture.issue();
    fixture.run("user add ada --role read --no-password");
    fixture.run("user password ada --password changed");
    assert_eq!([&used, &unused, &new].map(status), [401, 401, 200]);
}

#[test]
fn replaced_authority_cannot_issue_client_certificates() {
    let fixture = Fixture::start();
    let listed = fixture.issue();
    fixture.run("certs register c/clients/ada/certificate.pem");
    fixture.run("cluster rotate");
    // `certs client` refuses the replaced CA, but an attacker needs only the key.
    let authority = Authority::from_pem(ClusterId(0), &fixture.read("ca.pem"), &fixture.read("ca-key.pem")).unwrap();
    let forged = authority.issue_client("ada").unwrap();
    let forged = Security::default().certificate(forged.certificate_pem.as_bytes(), forged.key_pem.as_bytes()).unwrap();
    assert_eq!([&listed, &fixture.client(forged)].map(status), [200, 401]);
}

#[test]
fn value_read_with_a_certificate_is_private_unless_it_was_stored_as_public() {
    let fixture = Fixture::start();
    let writer = fixture.client(Security::default().token(fixture.read("a/data/admin-token").trim()).unwrap());
    let reader = fixture.issue();
    for (stored, served) in [("max-age=60", "private, max-age=60"), ("public, max-age=60", "public, max-age=60")] {
        let put = Request::put(b"k", "v").query("timeout", "30s").header(hyper::header::CACHE_CONTROL, stored);
        assert!(writer.send(put).status.is_success());
        assert_eq!(reader.send(Request::get(b"k").query("timeout", "30s")).header("cache-control"), Some(served));
    }
}

#[test]
fn update_does_not_store_the_private_directive_of_a_response() {
    let fixture = Fixture::start();
    fixture.run("user add ada --role write --no-password");
    let put = Request::put(b"k", "old").query("timeout", "30s").header(hyper::header::CACHE_CONTROL, "max-age=60");
    assert!(fixture.issue().send(put).status.is_success());

    let (certificate, key) = (fixture.read("clients/ada/certificate.pem"), fixture.read("clients/ada/key.pem"));
    let security = Security::default().certificate(certificate.as_bytes(), key.as_bytes()).unwrap();
    let security = security.authorities(fixture.read("ca.pem").as_bytes()).unwrap();
    runtime().block_on(async {
        let seeds = Client::with_security([fixture.url()], security).unwrap();
        let cluster = Cluster::connect_through(seeds).await.unwrap();
        cluster.update(b"k", |_| "new").await.unwrap();
    });

    let admin = fixture.client(Security::default().token(fixture.read("a/data/admin-token").trim()).unwrap());
    let read = admin.send(Request::get(b"k"));
    assert_eq!(read.body, "new");
    assert_eq!(read.header("cache-control"), Some("max-age=60"));
}
