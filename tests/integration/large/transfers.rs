//! Large values through the command line and the Rust client: files, export and import, backup and restore.

use super::fixture::{MIB, expect_bytes, get, put, sample};
use crate::support::dev_cluster::Cluster;
use crate::support::process::{dunlin, runtime};
use crate::support::requests::{expect, with_header};
use dunlin_client::{self as client, Download, RequestError, Upload, UploadOptions};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

fn start() -> Cluster {
    Cluster::start_with_strong_namespace(1, |_| {})
}

/// Runs a command in `directory` and asserts its exit status. Returns its standard output and standard error.
#[track_caller]
fn run(cluster: &Cluster, directory: &Path, command: &str, status: i32) -> (Vec<u8>, String) {
    let mut process = dunlin();
    process.args(command.split(' ')).args(["--url", &cluster.urls[0]]);
    let output = process.current_dir(directory).env("XDG_STATE_HOME", directory).output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(status), "{command}: {errors}");
    (output.stdout, errors)
}

#[test]
fn files_are_sent_in_parts_and_downloads_resume_within_one_version() {
    let (cluster, directory, value) = (start(), tempfile::tempdir().unwrap(), sample(1, 8 * MIB + 1000));
    let (path, run) =
        (|name| directory.path().join(name), |command, status| run(&cluster, directory.path(), command, status));
    fs::write(path("in"), &value).unwrap();
    run("put k --file in --content-type video/mp4", 0);
    assert_eq!(fs::read_dir(path("dunlin/uploads")).unwrap().count(), 0);
    let printed: Value = serde_json::from_slice(&run("get k --json", 0).0).unwrap();
    assert_eq!((&printed["size"], &printed["truncated"]), (&json!(value.len()), &json!(true)));
    assert_eq!(printed["content_type"], "video/mp4");
    let export = String::from_utf8(run("export", 0).0).unwrap();
    let last_part: Value = serde_json::from_str(export.lines().nth_back(1).unwrap()).unwrap();
    assert_eq!(last_part["part"]["offset"], 8 * MIB);

    let position =
        json!({"etag": format!("\"{}\"", printed["context"].as_str().unwrap()), "size": value.len(), "offset": 0});
    let interrupt = || {
        fs::write(path("out.partial"), &value[..3 * MIB + 1]).unwrap();
        fs::write(path("out.partial.json"), json!(["/kv/k", position]).to_string()).unwrap();
    };
    interrupt();
    assert_eq!(run("get k --output out", 0).1, "resuming the download after 3145729 bytes\n");
    assert!(fs::read(path("out")).unwrap() == value && !path("out.partial.json").exists());
    interrupt();
    cluster.put(b"k", b"changed");
    assert_eq!(run("get k --output out", 0).1, "");
    run("get absent --output out", 1);
    assert_eq!(fs::read(path("out")).unwrap(), b"changed");
    assert!(run("put k --file absent", 3).1.contains("absent: No such file"));
}

#[test]
fn export_and_backup_carry_large_values_and_never_half_of_one() {
    let (source, directory) = (start(), tempfile::tempdir().unwrap());
    let [plain, sibling, strong] = [1, 2, 3].map(|seed| sample(seed, MIB + 1));
    let encoded = |request| with_header(request, "content-encoding", "br");
    expect(
        201,
        source.send(with_header(encoded(put("a", plain.clone())).query("ttl", "1h"), "dunlin-meta-color", "red")),
    );
    let absent = source.send(get("b")).context().unwrap().to_owned();
    expect(201, source.send(put("b", sibling.clone()).context(&absent)));
    expect(204, source.send(put("b", "small").context(&absent)));
    expect(201, source.send(encoded(put("strong/c", strong.clone()))));
    let check = |target: &Cluster| {
        let response = expect_bytes(200, &plain, target.send(get("a")));
        assert!(response.header("dunlin-meta-color") == Some("red") && response.header("dunlin-expires-at").is_some());
        let siblings = expect(409, target.send(get("b"))).json().unwrap()["siblings"].take();
        assert_eq!((siblings.as_array().unwrap().len(), &siblings[0]["size"]), (2, &json!(5)));
        expect_bytes(200, &sibling, target.send(get("b").query("sibling", siblings[1]["id"].as_str().unwrap())));
        let of_strong = expect_bytes(200, &strong, target.send(get("strong/c")));
        assert_eq!([&response, &of_strong].map(|read| read.header("content-encoding")), [Some("br"); 2]);
    };
    let (target, path) = (start(), directory.path());
    run(&source, path, "backup --to backup", 0);
    assert!(String::from_utf8(run(&target, path, "restore backup", 0).0).unwrap().contains("3 keys written"));
    check(&target);

    let export = String::from_utf8(run(&source, path, "export", 0).0).unwrap();
    let lines: Vec<&str> = export.lines().collect();
    let import = |lines: &[&str], status| {
        fs::write(path.join("export"), lines.join("\n")).unwrap();
        run(&target, path, "import export", status).1
    };
    target.put(b"a", b"old");
    let incomplete = r#"{"key":"a","siblings":[{"size":2000000,"incomplete":true}]}"#;
    for (lines, problem) in
        [(&lines[..1], "is missing"), (&lines[1..2], "is missing"), (&[incomplete][..], "incomplete")]
    {
        let errors = import(lines, 3);
        assert!(errors.contains("key \"a\"") && errors.contains(problem), "{errors}");
        expect_bytes(200, b"old", target.send(get("a")));
    }
    // The first line is repeated, as in an export that was resumed with --start.
    assert_eq!(import(&[&lines[..1], &lines].concat(), 0), "3 keys written, 0 expired, 0 failed\n");
    check(&target);
    runtime().block_on(check_rust_client(&target));
}

async fn check_rust_client(target: &Cluster) {
    let cluster = client::Cluster::connect(target.urls.clone()).await.unwrap();
    let read = cluster.get(b"b").await.unwrap();
    assert_eq!((read.value(), read.omitted.len(), read.omitted[0].size), (None, 1, MIB as u64 + 1));
    let upload = Upload::begin(&cluster, b"\xff", &UploadOptions::default()).await.unwrap();
    upload.put_part(2, "world").await.unwrap();
    let upload = Upload::resume(&cluster, upload.id());
    assert_eq!(upload.parts().await.unwrap(), Some([(2, 5)].into()));
    upload.put_part(1, "hello ").await.unwrap();
    assert_eq!(upload.complete(|request| request).await.unwrap().status, 201);
    let request = client::Request::get(b"\xff");
    let position = Download::start(&cluster, request.clone()).await.unwrap().position().clone();
    let position = client::DownloadPosition { offset: 6, ..position };
    let mut rest = Download::resume(&cluster, request.clone(), position.clone()).await.unwrap();
    assert_eq!((rest.next().await.unwrap(), rest.next().await.unwrap()), (Some("world".into()), None));
    cluster.put(b"\xff", "hello there").await.unwrap();
    let changed = Download::resume(&cluster, request, position).await;
    assert!(matches!(changed, Err(RequestError::Refused(problem)) if problem.status == 412));
}
