//! Commands for keys, namespaces and users, in scripts and at a terminal.

use crate::support::commands::{exported, fails, send, set_namespace, succeeds, write_samples};
use crate::support::manual_cluster::{Node, make_strong, single_node};
use crate::support::process::{dunlin, open_terminal};
use crate::support::requests::expect;
use dunlin_client::{Method, Request};
use serde_json::{Value, json};
use std::io::{Read, Write};

fn words<'a>(line: &'a str, url: &'a str) -> Vec<&'a str> {
    line.split(' ').chain(["--url", url]).collect()
}

/// Runs a command at a terminal, types `input`, and returns the text on the screen.
fn at_terminal(node: &Node, line: &str, input: &str) -> String {
    let (mut user, terminal) = open_terminal();
    let [stdin, stdout] = [(); 2].map(|()| terminal.try_clone().unwrap());
    let mut child = dunlin()
        .args(words(line, &node.url()))
        .env("TERM", "dumb")
        .stdin(stdin)
        .stdout(stdout)
        .stderr(terminal)
        .spawn()
        .unwrap();
    user.write_all(input.as_bytes()).unwrap();
    let mut screen = Vec::new();
    // Linux reports the end of the output as an error.
    let _ = user.read_to_end(&mut screen);
    child.wait().unwrap();
    String::from_utf8(screen).unwrap()
}

#[test]
fn kept_expiry_is_not_that_of_a_value_which_reads_hide() {
    let (_cluster, node) = single_node(&[]);
    let absent = node.send(Request::get(b"k")).context().unwrap().to_owned();
    send(&node, Request::put(b"k", "permanent").context(&absent));
    send(&node, Request::put(b"k", "newest").context(&absent).query("ttl", "1h"));
    set_namespace(&node, "k?force=true", r#"{"conflicts":"newest"}"#);
    let expiry = || node.send(Request::get(b"k")).header("dunlin-expires-at").unwrap().to_owned();
    let before = expiry();
    send(&node, Request::put(b"k", "kept").keep_ttl());
    assert_eq!(expiry(), before);
}

#[test]
fn settings_change_only_if_they_are_named() {
    let (_cluster, node) = single_node(&[]);
    let url = node.url();
    let run = |line: &str| succeeds(&words(line, &url));
    let set =
        |options| run(&format!("namespace set s/ --json {options}")).lines().next().unwrap().parse::<Value>().unwrap();
    let mut expected = set(
        "--ttl 1m --conflicts newest --blind-writes reject --r 1 --w all --sloppy false --compression lz4 --max-bytes 9",
    );
    expected["indexes"] = json!(["/u"]);
    assert_eq!(set("--index /u"), expected);
    assert_eq!(set("--index /v --index /u")["indexes"], json!(["/u", "/v"]));
    assert_eq!(set("--index /w")["indexes"], json!(["/u", "/v", "/w"]));
    assert_eq!(set("--drop-index /v --drop-index /w"), expected);
    fails(&words("namespace set s/ --drop-index /v", &url), "no index on");
    fails(&words("namespace set s/ --ttl 1h --unset ttl", &url), "cannot be combined");
    assert_eq!(
        set("--unset ttl,conflicts,blind-writes,r,w,sloppy,compression,max-bytes,index"),
        json!({"prefix": "s/"})
    );

    run("user add root --role admin --role read:a/ --password secret");
    let output = run("user add root --role admin --no-password --user root:secret");
    assert!(output.contains("true") && output.contains("removed the role read:a/"), "{output}");
}

#[test]
fn namespace_inherits_each_setting_that_it_omits() {
    let (_cluster, node) = single_node(&[]);
    let url = node.url();
    let run = |line: &str| succeeds(&words(line, &url));
    let expires = || node.send(Request::put(b"s/ann/key", "x")).header("dunlin-expires-at").is_some();
    run("namespace set s/ --ttl 1h --max-bytes 9000000");
    run("namespace set s/ann/ --max-bytes 1000000");
    assert!(expires());
    let shown = Vec::from_iter(run("namespace show s/ann/key").split_whitespace()).join(" ");
    for row in [
        "ttl_ms 3600000 namespace \"s/\"",
        "max_bytes 1000000 namespace \"s/ann/\" max_bytes 9000000 namespace \"s/\"",
        "w quorum default",
    ] {
        assert!(shown.contains(row), "{shown}");
    }
    run("namespace set s/ann/ --ttl none");
    assert!(!expires());
    run("namespace set s/ann/ --unset ttl");
    assert!(expires());
}

#[test]
fn conditions_apply_to_put_and_delete() {
    let (_cluster, node) = single_node(&[]);
    let url = node.url();
    fails(&words("put k 0 --if-present", &url), "412");
    let written: Value = succeeds(&words("put k 1 --if-absent --json", &url)).parse().unwrap();
    let unchanged = format!("--if-match {}", written["context"].as_str().unwrap());
    succeeds(&words(&format!("put k 2 {unchanged}"), &url));
    for line in ["put k 3 --if-absent", &format!("put k 3 {unchanged}"), &format!("delete k {unchanged}")] {
        fails(&words(line, &url), "412");
    }
    assert_eq!(succeeds(&words("list --values", &url)), "k\t2\n");
}

#[test]
fn prefix_is_deleted_only_after_confirmation() {
    let (_cluster, node) = single_node(&[]);
    let url = node.url();
    expect(200, make_strong(&node, "p/strong/"));
    for (prefix, mode) in [("p/a/", "reject"), ("p/b/", "sibling")] {
        write_samples(&node, prefix);
        set_namespace(&node, prefix, &json!({"blind_writes": mode}).to_string());
    }
    let puts = Vec::from_iter((0..1000).map(|number| json!({"op": "put", "key": format!("p/{number}"), "value": ""})));
    send(&node, Request::raw(Method::POST, "/batch").json(&json!({"ops": puts})));
    ["p", "p/strong/key", "p0"].iter().for_each(|key| send(&node, Request::put(key.as_bytes(), "")));

    fails(&words("delete --prefix p/", &url), "pass --yes to delete 1011 keys");
    fails(&words("delete --prefix empty/ --yes --r 2", &url), "400");
    fails(&words("delete --prefix= --yes", &url), "must not be empty");
    fails(&words("delete --prefix p/ --yes --if-absent", &url), "cannot be used with");
    assert!(at_terminal(&node, "delete --prefix p/a/", "\n").contains("nothing was deleted"));
    assert!(at_terminal(&node, "delete --prefix p/a/", "y\n").contains("deleted 5 keys"));
    let output = succeeds(&words("delete --prefix p/ --yes", &url));
    assert!(output.starts_with("deleted 1006 keys\n") && output.contains(" of 1006 keys"), "{output}");
    assert_eq!(succeeds(&words("list", &url)), "p\np0\n");
}

#[test]
fn terminal_gets_only_the_size_of_binary_and_long_values() {
    let (_cluster, node) = single_node(&[]);
    send(&node, Request::put(b"binary", vec![0xff; 5000]));
    send(&node, Request::put(b"long", "x".repeat(100_000)));
    let shell = at_terminal(&node, "shell", "put json {\"a\":1}\nget binary\nget long\nexit\n");
    let gets = ["get binary", "get long", "get json"].map(|line| at_terminal(&node, line, "")).concat();
    for screen in [shell, gets, at_terminal(&node, "list --values", "")] {
        let parts = ["5000 bytes of binary", "100000 bytes, too long", "{\"a\":1}"];
        assert!(screen.len() < 1000 && parts.iter().all(|part| screen.contains(part)), "{screen}");
    }
    assert_eq!(at_terminal(&node, "get long --output -", "").len(), 100_000);
    assert_eq!(succeeds(&words("get long", &node.url())).len(), 100_000);
}

#[test]
fn prefix_is_not_deleted_through_two_clusters() {
    let [(_first, one), (_second, other)] = [(); 2].map(|()| single_node(&[]));
    send(&one, Request::put(b"p/key", ""));
    fails(&words("delete --prefix p/ --yes", &format!("{},{}", one.url(), other.url())), "different clusters");
}

#[test]
fn quorum_options_work_on_a_prefix_with_strong_keys() {
    let (cluster, node) = single_node(&[]);
    assert!(make_strong(&node, "p/strong/").status.is_success());
    let url = node.url();
    let file = crate::support::commands::path(&cluster, "backup");
    for r in ["1", "all"] {
        for key in ["p/a", "p/strong/b", "p/z"] {
            send(&node, Request::put(key.as_bytes(), "v"));
        }
        assert_eq!(exported(&["--r", r, "--url", &url]).lines().count(), 3);
        assert!(succeeds(&["backup", "--force", "--to", &file, "--r", r, "--url", &url]).contains("3 keys"));
        succeeds(&words(&format!("delete --prefix p/ --yes --r {r} --w all --sloppy false"), &url));
        assert_eq!(succeeds(&words("list", &url)), "");
    }
}

#[test]
fn errors_have_no_whole_key_or_credential() {
    const SECRET: &str = "0123456789abcdef0123456789abcdef";
    let (cluster, node) = single_node(&[]);
    let url = node.url();
    succeeds(&words("namespace set strong/ --consistency strong", &url));
    for prefix in ["session", "strong"] {
        succeeds(&words(&format!("put {prefix}/{SECRET} text"), &url));
    }
    let file = cluster.path("import.jsonl");
    std::fs::write(&file, json!({"key": format!("session/{SECRET}"), "value": "v", "ttl": "x"}).to_string()).unwrap();
    for line in [
        format!("increment session/{SECRET}"),
        format!("increment strong/{SECRET}"),
        format!("patch session/{SECRET} {{}}"),
        format!("cluster ring session/{SECRET} --cluster-id {:032}", 1),
        format!("user remove ada:{SECRET}"),
        format!("import {}", file.display()),
        "namespace set session/ --type counter".into(),
    ] {
        let output = fails(&words(&line, &url), "01234567*");
        assert!(!output.contains(SECRET), "{output}");
    }
    for url in [url.replace("//", &format!("//ada:{SECRET}@")), format!("{url}/?access_token={SECRET}")] {
        for line in ["get k", "user list"] {
            let output = fails(&words(line, &url), "without credentials");
            assert!(!output.contains(SECRET), "{output}");
        }
    }
}
