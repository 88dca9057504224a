//! The saved state of authentication, concurrent changes of users and namespaces, and the limit on tokens.

use crate::support::commands::{fails, path, succeeds};
use crate::support::manual_cluster::{Cluster, Node, free_port_pair, make_strong, single_node};
use crate::support::process::wait_for;
use crate::support::requests::{expect, expect_problem, with_header};
use dunlin_client::{Method, Request, Response};
use dunlin_host::data_dir::policies::{load_policies, save_policies};
use dunlin_model::base::{NodeId, WallTime};
use dunlin_model::policy::{KindLimit, PolicyEdit};
use serde_json::{Map, Value, json};

/// A node, used with its admin token.
struct Admin {
    node: Node,
    token: String,
}

impl Admin {
    fn start(cluster: &Cluster, name: &str) -> Admin {
        let node = cluster.serve(name, &[]);
        // The node writes the token before it serves HTTP.
        node.url();
        let token = std::fs::read_to_string(cluster.home().join(name).join("data/admin-token")).unwrap();
        Admin { node, token: token.trim().to_owned() }
    }

    #[track_caller]
    fn run(&self, command: &str) -> String {
        let line = format!("{command} --url {} --token {}", self.node.url(), self.token);
        succeeds(&Vec::from_iter(line.split(' '))).trim().to_owned()
    }

    /// Makes a change while too few other nodes are running.
    #[track_caller]
    fn run_alone(&self, command: &str) {
        let line = format!("{command} --url {} --token {}", self.node.url(), self.token);
        fails(&Vec::from_iter(line.split(' ')), "not durable yet");
    }

    fn send(&self, request: Request) -> Response {
        self.node.send(with_header(request, "authorization", &format!("Bearer {}", self.token)))
    }

    fn list(&self, kind: &str) -> Value {
        self.send(Request::raw(Method::GET, format!("/admin/{kind}"))).json().unwrap()[kind].take()
    }
}

#[test]
fn asterisk_in_a_namespace_or_grant_must_be_escaped() {
    let cluster = Cluster::init(&[("a", free_port_pair())]);
    let admin = Admin::start(&cluster, "a");
    admin.node.wait_ready();
    admin.run("user add ada --role admin --role read:bank/%2A --no-password");
    for (prefix, is_refused) in [("bank/*", true), ("user/*/cart", true), ("bank/%2A", false), ("/bank/", false)] {
        let grants = json!({"grants": [{"role": "admin"}, {"role": "read", "prefix": prefix}]});
        for request in [
            Request::raw(Method::PUT, format!("/admin/namespaces/{prefix}")).json(&json!({"ttl_ms": 1000})),
            Request::raw(Method::PUT, "/admin/users/ada").json(&grants),
            Request::raw(Method::PATCH, "/admin/users/ada").json(&grants),
            Request::raw(Method::POST, "/admin/tokens").json(&grants),
        ] {
            let response = admin.send(request);
            if is_refused {
                assert!(expect(400, response).problem().unwrap().detail.contains("%2A"));
            } else {
                assert!(response.status.is_success(), "{response:?}");
            }
        }
    }
    expect(204, admin.send(Request::raw(Method::DELETE, "/admin/namespaces/bank/*")));
}

#[test]
fn authentication_stays_on_until_it_is_disabled() {
    let cluster = Cluster::init(&[("a", free_port_pair())]);
    let admin = Admin::start(&cluster, "a");
    let token = admin.run("token create --role admin");
    let (with_token, without_token) = (path(&cluster, "with"), path(&cluster, "without"));
    admin.node.wait_ready();
    admin.run(&format!("backup --to {with_token}"));
    admin.run(&format!("token revoke {token}"));
    admin.run(&format!("restore --force {with_token}"));
    admin.run(&format!("backup --to {without_token}"));
    expect(404, admin.send(Request::raw(Method::DELETE, "/admin/tokens/authentication-required")));
    drop(admin);
    std::fs::remove_file(cluster.home().join("a/data/policies.json")).unwrap();

    let admin = Admin::start(&cluster, "a");
    let url = admin.node.wait_ready().url();
    fails(&["token", "list", "--url", &url, "--token", &token], "401");
    fails(&["token", "create", "--role", "admin", "--url", &url], "401");
    fails(&["auth", "disable", "--url", &url], "401");
    assert_eq!(admin.list("tokens"), json!([]));
    let steps = [
        ("auth disable", 404),
        ("user add root --role admin --no-password", 401),
        ("auth disable", 404),
        ("auth enable", 401),
        ("auth disable", 404),
        ("user remove root", 404),
    ];
    for (command, status) in steps {
        admin.run(command);
        assert_eq!(admin.node.send(Request::get(b"k")).status, status, "after {command}");
    }
    let removed = json!({"users": {"root": {"grants": [{"role": "admin"}]}}, "tokens": {}});
    expect(204, admin.send(Request::raw(Method::POST, "/admin/credentials").json(&removed)));
    assert_eq!(admin.list("users"), json!([]));
    admin.run("user add root --role admin --no-password");
    expect(204, admin.send(Request::raw(Method::POST, "/admin/credentials").json(&removed)));
    let stored = admin.send(Request::raw(Method::GET, "/admin/credentials")).json().unwrap();
    assert!(stored["users"]["root"]["certificates_from"].is_u64(), "old certificates must stay invalid: {stored}");

    let (_other, restored) = single_node(&[]);
    succeeds(&["restore", &without_token, "--url", &restored.url()]);
    expect(401, restored.send(Request::get(b"k")));
}

#[test]
fn changes_on_separated_nodes_merge_and_keep_removals_and_demotions() {
    let cluster = Cluster::init(&[("a", free_port_pair()), ("b", free_port_pair())]);
    let [a, b] = ["a", "b"].map(|name| Admin::start(&cluster, name));
    a.node.wait_ready().wait_for_members(&["a", "b"]);
    for name in ["demoted", "regranted", "removed", "root"] {
        a.run(&format!("user add {name} --role admin --no-password"));
    }
    a.run("namespace set old/ --r 1");
    a.run("namespace set removed/ --r 1");
    drop(b);
    a.run_alone("user remove removed");
    a.run_alone("user add demoted --role read --no-password");
    a.run_alone("user add regranted --role read --no-password");
    a.run_alone("namespace set old/ --ttl 1s --unset r");
    a.run_alone("namespace set new/ --ttl 1s");
    a.run_alone("namespace remove removed/");
    drop(a);

    let b = Admin::start(&cluster, "b");
    b.run_alone("user password removed --password secret");
    b.run_alone("user password demoted --password secret");
    b.run_alone("user add regranted --role admin --no-password");
    for prefix in ["old/", "new/", "removed/"] {
        b.run_alone(&format!("namespace set {prefix} --max-bytes 9"));
    }

    let a = Admin::start(&cluster, "a");
    wait_for("the policies to merge", || (a.list("users") == b.list("users")).then_some(()));
    let users = json!([
        {"name": "demoted", "grants": [{"role": "read"}], "has_password": true},
        {"name": "regranted", "grants": [{"role": "read"}], "has_password": false},
        {"name": "root", "grants": [{"role": "admin"}], "has_password": false},
    ]);
    assert_eq!(b.list("users"), users);
    let namespaces = ["new/", "old/"].map(|prefix| json!({"prefix": prefix, "ttl_ms": 1000, "max_bytes": 9}));
    assert_eq!(b.list("namespaces"), json!(namespaces));

    // The removal normally completes while the password is being hashed. It must win in any order.
    std::thread::scope(|scope| {
        scope.spawn(|| a.send(Request::raw(Method::PUT, "/admin/users/demoted").json(&json!({"password": "other"}))));
        expect(204, a.send(Request::raw(Method::DELETE, "/admin/users/demoted")));
    });
    assert_eq!(a.list("users")[0]["name"], "regranted");
}

#[test]
fn revocation_is_acknowledged_only_once_it_survives_a_lost_disk() {
    let names = ["a", "b", "c"];
    let cluster = Cluster::init(&names.map(|name| (name, free_port_pair())));
    let [a, b, c] = names.map(|name| Admin::start(&cluster, name));
    a.node.wait_ready().wait_for_members(&names);
    a.run("user add root --role admin --no-password");
    let token = a.run("token create --role write");
    let status = |admin: &Admin, token: &str| {
        admin
            .node
            .send(with_header(Request::raw(Method::GET, "/whoami"), "authorization", &format!("Bearer {token}")))
            .status
    };
    drop((b, c));
    let revoke = Request::raw(Method::DELETE, format!("/admin/tokens/{}", token.split('_').nth(1).unwrap()));
    let problem = expect_problem(504, "outcome_unknown", a.send(revoke.clone()));
    assert_eq!([&problem["acks"], &problem["required"]], [1, 2]);
    assert_eq!(status(&a, &token), 401);
    let create = Request::raw(Method::POST, "/admin/tokens").json(&json!({"grants": [{"role": "read"}]}));
    let problem = expect_problem(504, "outcome_unknown", a.send(create));
    assert_eq!(status(&a, problem["token"].as_str().unwrap()), 200);

    let b = Admin::start(&cluster, "b");
    b.node.wait_ready();
    expect(204, a.send(revoke));
    drop(a);
    std::fs::remove_dir_all(cluster.home().join("a/data")).unwrap();
    for admin in &[Admin::start(&cluster, "a"), b, Admin::start(&cluster, "c")] {
        admin.node.wait_ready();
        assert_eq!(status(admin, &token), 401);
    }
}

/// Revokes a token so that the revocation is only in the node's `policy-changes.json`, and returns the token.
fn revoke_outside_snapshot(cluster: &Cluster, admin: &Admin) -> String {
    admin.run("user add root --role admin --no-password");
    let create = || {
        let request = Request::raw(Method::POST, "/admin/tokens").json(&json!({"grants": [{"role": "read"}]}));
        expect(201, admin.send(request)).json().unwrap()["token"].as_str().unwrap().to_owned()
    };
    let snapshot = || std::fs::read(cluster.home().join("a/data/policies.json")).unwrap();
    // A small document has no such file, and some changes rewrite the snapshot.
    let revoked = Vec::from_iter((0..70).map(|_| create())).into_iter().find(|token| {
        let before = snapshot();
        let id = token.split('_').nth(1).unwrap();
        expect(204, admin.send(Request::raw(Method::DELETE, format!("/admin/tokens/{id}"))));
        snapshot() == before
    });
    revoked.unwrap()
}

fn remove_both_copies(cluster: &Cluster, file: &str) {
    for name in [file.to_owned(), format!("{file}.copy")] {
        std::fs::remove_file(cluster.home().join("a/data").join(name)).unwrap();
    }
}

fn read_status(node: &Node, token: &str) -> u16 {
    node.send(with_header(Request::get(b"k").query("r", "1"), "authorization", &format!("Bearer {token}")))
        .status
        .as_u16()
}

#[test]
fn lost_policy_changes_come_from_a_peer_and_revive_no_token() {
    let names = ["a", "b"];
    let cluster = Cluster::init(&names.map(|name| (name, free_port_pair())));
    let [a, b] = names.map(|name| Admin::start(&cluster, name));
    a.node.wait_ready().wait_for_members(&names);
    let revoked = revoke_outside_snapshot(&cluster, &a);
    let valid = a.run("token create --role read");
    drop((a, b));
    remove_both_copies(&cluster, "policy-changes.json");
    // The first start must not erase the evidence of the loss.
    assert_eq!(read_status(&cluster.serve("a", &[]), &revoked), 503);
    let a = cluster.serve("a", &[]);
    assert_eq!(read_status(&a, &revoked), 503);
    let _b = cluster.serve("b", &[]);
    for (token, expected) in [(&revoked, 401), (&valid, 404)] {
        assert_eq!(wait_for("a decision", || Some(read_status(&a, token)).filter(|status| *status != 503)), expected);
    }
    wait_for("the file", || cluster.home().join("a/data/policy-changes.json").exists().then_some(()));
}

#[test]
fn single_node_without_its_policy_changes_starts_only_without_any_token() {
    let cluster = Cluster::init(&[("a", free_port_pair())]);
    let a = Admin::start(&cluster, "a");
    a.node.wait_ready();
    let revoked = revoke_outside_snapshot(&cluster, &a);
    drop(a);
    remove_both_copies(&cluster, "policy-changes.json");
    let mut refused = cluster.serve("a", &[]);
    assert_eq!(wait_for("the node to exit", || refused.exit_status()), Some(2));
    refused.wait_for_log("delete both copies of policies.json");
    remove_both_copies(&cluster, "policies.json");
    assert_eq!(read_status(cluster.serve("a", &[]).wait_ready(), &revoked), 401);
}

/// Restarts a single node with namespace entries that the API would not create.
fn restart_with_namespaces(cluster: &Cluster, node: Node, namespaces: &Value) -> Admin {
    drop(node);
    let data = cluster.home().join("a/data");
    let mut policies = load_policies(&data).unwrap().policies;
    for (prefix, settings) in namespaces.as_object().unwrap() {
        policies.write(WallTime(1), NodeId(1), &format!("namespace/{prefix}"), Some(settings.to_string())).unwrap();
    }
    save_policies(&data, &policies).unwrap();

    let admin = Admin::start(cluster, "a");
    admin.node.wait_ready();
    admin
}

#[test]
fn namespace_of_an_earlier_release_gets_no_ttl_but_inherits_later_settings() {
    let (cluster, node) = single_node(&[]);
    let admin = restart_with_namespaces(&cluster, node, &json!({"s/": {"ttl_ms": 600_000}, "s/ann/": {}}));
    let put = || admin.send(Request::put(b"s/ann/key", "x"));
    assert_eq!(expect(201, put()).header("dunlin-expires-at"), None);
    assert_eq!(admin.list("namespaces")[1], json!({"prefix": "s/ann/", "ttl_ms": "none"}));
    admin.run("namespace set s/ann/ --compression lz4");
    assert_eq!(expect(204, put()).header("dunlin-expires-at"), None);
    admin.run("namespace set s/ --blind-writes reject");
    expect(428, put());
}

#[test]
fn configured_quorum_is_limited_to_the_replicas() {
    let (cluster, node) = single_node(&[]);
    let admin = restart_with_namespaces(&cluster, node, &json!({"q/": {"r": "2", "w": "3"}}));
    admin.run("namespace set q/ --ttl 1h");
    admin.run("put q/key value");
    assert_eq!(admin.run("get q/key"), "value");
    expect(200, admin.send(Request::raw(Method::GET, "/kv").query("prefix", "q/")));
    expect(400, admin.send(Request::get(b"q/key").query("r", "2")));
    assert!(admin.run("cluster status").contains("WARNING: namespace \"q/\" has r = 2"));
}

#[test]
fn strong_namespace_omits_the_quorum_of_a_concurrent_change() {
    let (cluster, node) = single_node(&[]);
    expect(200, make_strong(&node, "s/"));
    let admin = restart_with_namespaces(&cluster, node, &json!({"s/": {"w": "1"}}));
    admin.run("namespace set s/ --ttl 1s");
    assert_eq!(admin.list("namespaces"), json!([{"prefix": "s/", "consistency": "strong", "ttl_ms": 1000}]));
}

#[test]
fn expired_tokens_make_room_and_live_tokens_block_nothing_else() {
    let cluster = Cluster::init(&[("a", free_port_pair())]);
    let admin = Admin::start(&cluster, "a");
    admin.node.wait_ready();
    admin.run("user add root --role admin --no-password");
    let limit = KindLimit::of("token/").unwrap().entries;
    let grants = json!([{"role": "read", "prefix": "a/"}, {"role": "write", "prefix": "b/"}]);
    let token = json!({"hash": "0".repeat(64), "grants": grants, "created_at": 1});
    let mut tokens = Map::from_iter((0..limit).map(|number| (format!("{number:016x}"), token.clone())));
    tokens["0000000000000000"]["expires_at"] = json!(2);
    let restore = Request::raw(Method::POST, "/admin/credentials").json(&json!({"users": {}, "tokens": tokens}));
    expect(204, admin.send(restore));

    admin.run("token create --role read --expires 1ms");
    let last = admin.run("token create --role read");
    let create = Request::raw(Method::POST, "/admin/tokens").json(&json!({"grants": [{"role": "read"}]}));
    let problem = expect_problem(409, "limit_exceeded", admin.send(create.clone()));
    assert_eq!(problem["limit"], limit);
    assert!(problem["detail"].as_str().unwrap().contains("16384 tokens"), "{problem}");
    for command in ["user add eve --role read --no-password", "namespace set a/", "cluster invite", "cluster rotate"] {
        admin.run(command);
    }
    admin.run(&format!("token revoke {last}"));
    expect(201, admin.send(create));
}

#[test]
fn new_user_rejects_the_certificates_from_before_the_oldest_recorded_removal() {
    let (cluster, node) = single_node(&[]);
    drop(node);
    let data = cluster.home().join("a/data");
    let mut policies = load_policies(&data).unwrap().policies;
    let removals =
        Vec::from_iter((0..4096).map(|user| (format!("removed-user/{user}"), PolicyEdit::Set(String::new()))));
    policies = policies.edited(WallTime(1), NodeId(1), &removals).unwrap();
    save_policies(&data, &policies).unwrap();

    let admin = Admin::start(&cluster, "a");
    admin.node.wait_ready();
    admin.run("user add forgotten --role admin --no-password");
    let stored = admin.send(Request::raw(Method::GET, "/admin/credentials")).json().unwrap();
    assert!(stored["users"]["forgotten"]["certificates_from"].is_u64(), "{stored}");
}
