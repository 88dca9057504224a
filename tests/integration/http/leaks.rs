//! A user with a prefix can neither observe the data of other users nor forge their output.

use crate::support::dev_cluster::Cluster;
use crate::support::process::{BlockingClient, Process, dunlin, wait_for};
use crate::support::requests::expect;
use dunlin_api::Role;
use dunlin_client::{Client, HeaderName, Method, Request, Security};
use serde_json::Value;

/// Routes that describe no stored data to a user with a prefix.
const WITHOUT_DATA: &str = "/ /livez /readyz /openapi.json /docs /docs/{file} /redoc /ui /ui/{file} /whoami /cluster \
    /cluster/ring /cluster/ring/{key} /cluster/namespaces";

/// Routes that authorize each key, or the owner of a transaction.
const WITH_OWN_DATA: &str = "/kv /kv/{key} /batch /txn /query /watch /uploads /uploads/{id} /uploads/{id}/{number} \
    /uploads/{id}/complete /transactions /transactions/{id} /transactions/{id}/begin /transactions/{id}/rollback \
    /transactions/{id}/validate /transactions/{id}/commit /compat/set /compat/update /compat/get /compat/delete \
    /compat/kv /compat/add_value /compat/get_value /compat/clear_key /compat/lock /auth/scoped-tokens \
    /locks/acquire /locks/renew /locks/release /changes";

const HOSTILE: &str = "eve/\x1b]2;OWNED\x07\x7f\u{9b}\u{202e}\r\nbob/a";
const ESCAPED: &str = r"eve/\u001b]2;OWNED\u0007\u007f\u009b\u202e\r\nbob/a";

fn run(cluster: &Cluster, token: &str, arguments: &[&str]) -> String {
    let output =
        dunlin().args(arguments).env("DUNLIN_URL", &cluster.urls[0]).env("DUNLIN_TOKEN", token).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
}

#[test]
fn user_with_a_prefix_reaches_only_the_classified_routes() {
    let cluster = Cluster::start(1, |dev| _ = dev.arg("--memory"));
    let admin = run(&cluster, "", &["token", "create", "--role", "admin"]);
    let eve = run(&cluster, &admin, &["token", "create", "--role", "write:eve/"]);
    let client =
        BlockingClient::of(Client::with_security(&cluster.urls, Security::default().token(&eve).unwrap()).unwrap());
    for (method, path, role) in dunlin_http::api().permissions() {
        let is_in = |list: &str| list.split(' ').any(|listed| listed == path);
        if is_in(WITH_OWN_DATA) {
            assert!(*role >= Role::Read, "{method} {path}");
        } else {
            let status = client.send(Request::raw(method.parse().unwrap(), path.replace(['{', '}'], ""))).status;
            assert_eq!(status != 403, is_in(WITHOUT_DATA), "classify {method} {path}, which returned {status}");
        }
    }
    for prefix in ["bob/", "eve/"] {
        run(&cluster, &admin, &["namespace", "set", prefix, "--compression", "lz4"]);
    }
    let namespaces = expect(200, client.send(Request::raw(Method::GET, "/cluster/namespaces"))).body;
    assert_eq!(namespaces, r#"{"namespaces":[{"prefix":"eve/","compression":"lz4"}]}"#);
    run(&cluster, &admin, &["namespace", "set", "eve/key/", "--compression", "lz4"]);
    let scope = Request::raw(Method::POST, "/auth/scoped-tokens").body(r#"{"key":"eve/key","role":"read","ttl":600}"#);
    let scoped = expect(201, client.send(scope)).json().unwrap();
    let of_key = Request::raw(Method::GET, "/cluster/namespaces")
        .header(HeaderName::from_static("authorization"), &format!("Bearer {}", scoped["token"].as_str().unwrap()));
    assert_eq!(expect(200, client.send(of_key)).body, namespaces);
    let status = expect(200, client.send(Request::raw(Method::GET, "/cluster"))).json().unwrap();
    assert_eq!(status["memory"], Value::Null);
    let shows_memory = |token: &str| run(&cluster, token, &["cluster", "status"]).contains("in-memory mode");
    assert!(shows_memory(&admin) && !shows_memory(&eve));
}

#[test]
fn commands_escape_control_characters() {
    let cluster = Cluster::start(1, |_| {});
    cluster.put(HOSTILE.as_bytes(), HOSTILE.as_bytes());
    assert_eq!(run(&cluster, "", &["get", HOSTILE]), HOSTILE);
    assert_eq!(run(&cluster, "", &["list"]), ESCAPED);
    assert_eq!(run(&cluster, "", &["find", HOSTILE]), ESCAPED);
    for arguments in [&["list", "--json"][..], &["find", HOSTILE, "--json"], &["get", HOSTILE, "--json"], &["export"]] {
        assert!(run(&cluster, "", arguments).contains(ESCAPED), "{arguments:?}");
    }
    assert_eq!(serde_json::from_str::<Value>(&run(&cluster, "", &["export"])).unwrap()["key"], HOSTILE);

    cluster.put(b"plain", HOSTILE.as_bytes());
    let script = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&script, "list\nget plain\nfind --where 'starts_with eve'\n").unwrap();
    for arguments in [&["shell"][..], &["watch", "--initial"], &["watch", "--initial", "--json"]] {
        let mut command = dunlin();
        command.args(arguments).env("DUNLIN_URL", &cluster.urls[0]).stdin(script.reopen().unwrap());
        let process = Process::start(command);
        let output = wait_for("the output", || Some(process.log()).filter(|log| log.matches("OWNED").count() == 3));
        assert_eq!(output.matches(ESCAPED).count(), 3, "{arguments:?}: {output:?}");
    }

    let admin = run(&cluster, "", &["token", "create", "--role", "admin", "--note", HOSTILE]);
    assert!(run(&cluster, &admin, &["token", "list"]).contains(ESCAPED));
    assert!(run(&cluster, &admin, &["token", "list", "--json"]).contains(ESCAPED));
    let failed = dunlin().args(["inspect", HOSTILE]).output().unwrap();
    assert!(String::from_utf8(failed.stderr).unwrap().contains(r"\u001b]2;OWNED"));
}

#[test]
fn logs_escape_control_characters() {
    for format in ["text", "json"] {
        let directory = tempfile::tempdir().unwrap();
        let cluster =
            Cluster::start(1, |dev| _ = dev.arg("--data").arg(directory.path()).env("DUNLIN_LOG_FORMAT", format));
        run(&cluster, "", &["token", "create", "--role", "admin", "--note", HOSTILE]);
        let log = wait_for("the audit entry", || {
            std::fs::read_to_string(directory.path().join("node1/log")).ok().filter(|log| log.contains("OWNED"))
        });
        assert!(!log.contains(['\x1b', '\x7f', '\u{9b}', '\u{202e}']) && !log.contains("\nbob"), "{log:?}");
    }
}
