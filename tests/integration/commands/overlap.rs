//! A command leaves alone the state of one that is still running. Here the test holds the lock of that command.

use crate::support::commands::{fails, path, send, succeeds};
use crate::support::manual_cluster::single_node;
use crate::support::process::dunlin;
use dunlin_client::Request;
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File};
use std::path::Path;

fn while_locked(path: impl AsRef<Path>, action: impl FnOnce()) {
    let file = File::open(path).unwrap();
    flock(&file, FlockOperation::LockExclusive).unwrap();
    action();
    flock(&file, FlockOperation::Unlock).unwrap();
}

#[test]
fn backup_does_not_write_where_another_one_does() {
    let (files, node) = single_node(&[]);
    let (url, file, directory) = (node.url(), path(&files, "backup"), path(&files, "directory"));
    let replace = ["backup", "--force", "--to", &file, "--url", &url];
    succeeds(&replace);
    let before = fs::read(&file).unwrap();
    send(&node, Request::put(b"k", "v"));
    while_locked(&file, || drop(fails(&replace, "another command")));
    assert_eq!(fs::read(&file).unwrap(), before);
    succeeds(&replace);

    fs::create_dir(&directory).unwrap();
    while_locked(&directory, || {
        fails(&["backup", "--follow", "--to", &directory, "--url", &url], "another `dunlin backup --follow`");
        fails(&["backup", &path(&files, "cluster/a/data"), "--to", &directory], "lock");
    });
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
}

#[test]
fn restore_does_not_take_the_token_of_a_running_one() {
    let (files, from) = single_node(&[]);
    let file = path(&files, "backup");
    send(&from, Request::put(b"large", vec![0; 2000]));
    let token = succeeds(&["token", "create", "--role", "admin", "--url", &from.url()]);
    succeeds(&["backup", "--to", &file, "--token", token.trim(), "--url", &from.url()]);
    let (_target, node) = single_node(&["--limits-max-value-bytes", "1KiB"]);
    let restore_fails = |reason: &str| {
        let mut command = dunlin();
        command.args(["restore", &file, "--url", &node.url()]).env("XDG_STATE_HOME", files.path("state"));
        let errors = String::from_utf8(command.output().unwrap().stderr).unwrap();
        assert!(errors.contains(reason), "{errors}");
    };
    restore_fails("1 failed");
    let saved = fs::read_dir(files.path("state/dunlin/restores")).unwrap().next().unwrap().unwrap();
    while_locked(saved.path(), || restore_fails("another command is restoring"));
    restore_fails("1 failed");
}

#[test]
fn certificate_and_key_come_from_one_command() {
    let (files, _node) = single_node(&[]);
    let issue = ["certs", "client", "--user", "ada", "--dir", &path(&files, "cluster")];
    succeeds(&issue);
    let home = files.path("cluster/clients/ada");
    assert_eq!(fs::read_dir(&home).unwrap().count(), 2);
    let key = fs::read(home.join("key.pem")).unwrap();
    File::create(home.join("certificate.lock")).unwrap();
    while_locked(home.join("certificate.lock"), || drop(fails(&issue, "another command")));
    assert_eq!(fs::read(home.join("key.pem")).unwrap(), key);
}
