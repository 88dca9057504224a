//! Backup and restore of real nodes.

use crate::support::dev_cluster::Cluster;
use crate::support::process::{dunlin, wait_for};
use dunlin_client::{Request, Response};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Large enough that a few hundred values fill several 1 MiB segments.
const VALUE_BYTES: usize = 16 << 10;

/// Starts a cluster in `home`, which persists across restarts.
fn start(home: &Path, nodes: usize) -> Cluster {
    Cluster::start(nodes, |dev| {
        dev.arg("--data").arg(home).env("DUNLIN_STORAGE_SEGMENT_BYTES", "1MiB");
    })
}

fn get(cluster: &Cluster, key: &str) -> Option<Vec<u8>> {
    value_in(&cluster.send(read_request(key)))
}

fn read_request(key: &str) -> Request {
    Request::get(key.as_bytes()).query("r", "all")
}

fn value_in(response: &Response) -> Option<Vec<u8>> {
    match response.status.as_u16() {
        200 => Some(response.body.to_vec()),
        404 => None,
        _ => panic!("{response:?}"),
    }
}

fn delete(cluster: &Cluster, key: &str) {
    assert_eq!(cluster.send(Request::delete(key.as_bytes())).status, 204);
}

fn data(home: &Path, node: usize) -> PathBuf {
    home.join(format!("node{node}")).join("data")
}

fn back_up(data: &Path, to: &Path) -> Output {
    dunlin().arg("backup").arg(data).arg("--to").arg(to).output().unwrap()
}

fn inspect(data: &Path, key: Option<&Path>) -> Output {
    let mut command = dunlin();
    command.arg("inspect").arg("--verify").arg(data);
    if let Some(key) = key {
        command.arg("--encryption-key-file").arg(key);
    }
    command.output().unwrap()
}

/// Runs the first node until it exits. Use this only when startup is expected to fail.
fn serve(home: &Path) -> Output {
    dunlin().arg("serve").arg("--config").arg(config(home)).output().unwrap()
}

fn config(home: &Path) -> PathBuf {
    home.join("node1").join("node.toml")
}

fn output_text(output: &Output) -> String {
    String::from_utf8_lossy(&[output.stdout.as_slice(), &output.stderr].concat()).into_owned()
}

/// Replaces a data directory with a backup.
fn restore(backup: &Path, data: &Path) {
    std::fs::remove_dir_all(data).unwrap();
    assert!(Command::new("cp").arg("-a").arg(backup).arg(data).status().unwrap().success());
}

fn key(number: usize) -> String {
    format!("key {number}")
}

fn value(number: usize) -> Vec<u8> {
    let mut value = format!("value {number}").into_bytes();
    value.resize(VALUE_BYTES, number as u8);
    value
}

#[test]
fn backup_under_load_contains_every_write_acknowledged_before_it() {
    let home = tempfile::tempdir().unwrap();
    let backup = home.path().join("backup");
    let cluster = start(home.path(), 1);
    let (acknowledged, over) = (AtomicUsize::new(0), AtomicBool::new(false));
    let before = std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            for number in 0.. {
                cluster.put(key(number).as_bytes(), &value(number));
                acknowledged.store(number + 1, Ordering::SeqCst);
                if over.load(Ordering::SeqCst) {
                    return;
                }
            }
        });
        wait_for("300 writes", || (acknowledged.load(Ordering::SeqCst) >= 300 || load.is_finished()).then_some(()));
        let before = acknowledged.load(Ordering::SeqCst);
        assert!(before >= 300, "the writer stopped early");
        let output = back_up(&data(home.path(), 1), &backup);
        over.store(true, Ordering::SeqCst);
        assert!(output.status.success(), "{}", output_text(&output));
        assert!(
            output_text(&output).contains("files linked") && !output_text(&output).contains(" 0 files linked"),
            "{}",
            output_text(&output)
        );
        before
    });
    drop(cluster);
    let inspected = inspect(&backup, None);
    assert!(inspected.status.success() && output_text(&inspected).contains("a backup"), "{}", output_text(&inspected));

    restore(&backup, &data(home.path(), 1));
    let cluster = start(home.path(), 1);
    for number in 0..before {
        assert_eq!(get(&cluster, &key(number)), Some(value(number)), "{number} of {before}");
    }
    let log = std::fs::read_to_string(home.path().join("node1").join("log")).unwrap();
    assert!(log.contains("reason=Restored"), "{log}");
    cluster.put(b"key 0", b"again");
    assert_eq!(get(&cluster, "key 0").as_deref(), Some(&b"again"[..]));
}

/// The expected value of each key. `None` means deleted.
#[derive(Default)]
struct Expected(std::collections::BTreeMap<usize, Option<Vec<u8>>>);

impl Expected {
    fn put(&mut self, cluster: &Cluster, numbers: Range<usize>, round: u8) {
        let mut writes = Vec::new();
        for number in numbers {
            let value = vec![round; 100 + number];
            writes.push(Request::put(key(number).as_bytes(), value.clone()));
            self.0.insert(number, Some(value));
        }
        cluster.write_all(writes);
    }

    fn delete(&mut self, cluster: &Cluster, numbers: Range<usize>) {
        for number in numbers {
            delete(cluster, &key(number));
            self.0.insert(number, None);
        }
    }

    fn compare(&self, cluster: &Cluster) {
        let responses = cluster.send_all(self.0.keys().map(|number| read_request(&key(*number))));
        for ((number, value), response) in self.0.iter().zip(&responses) {
            assert_eq!(value_in(response), *value, "{number}");
        }
    }
}

#[test]
#[ignore = "slow tier"]
fn node_restored_from_old_backup_catches_up_without_resurrecting_keys() {
    let home = tempfile::tempdir().unwrap();
    let backup = home.path().join("backup");
    let (cluster, mut expected) = (start(home.path(), 3), Expected::default());
    expected.put(&cluster, 0..150, 1);
    let output = back_up(&data(home.path(), 2), &backup);
    assert!(output.status.success(), "{}", output_text(&output));
    expected.put(&cluster, 30..60, 2);
    expected.delete(&cluster, 60..90);
    expected.put(&cluster, 150..200, 1);
    drop(cluster);
    restore(&backup, &data(home.path(), 2));
    let cluster = start(home.path(), 3);
    expected.compare(&cluster);
    expected.put(&cluster, 0..200, 3);
    expected.compare(&cluster);
}

#[test]
#[ignore = "slow tier"]
fn cluster_restored_from_staggered_backups_keeps_earlier_writes() {
    let home = tempfile::tempdir().unwrap();
    let backups = [1, 2, 3].map(|node| home.path().join(format!("backup{node}")));
    let (cluster, mut expected) = (start(home.path(), 3), Expected::default());
    expected.put(&cluster, 0..150, 1);
    expected.put(&cluster, 20..40, 2);
    expected.delete(&cluster, 0..20);
    for (node, backup) in (1..).zip(&backups) {
        let output = back_up(&data(home.path(), node), backup);
        assert!(output.status.success(), "{}", output_text(&output));
        if node == 1 {
            // These writes miss the first backup, but at least one of the later backups contains each of them.
            expected.put(&cluster, 40..60, 3);
            expected.delete(&cluster, 60..80);
        }
    }
    // These deletes come after all backups, so the restore undoes them.
    (0..150).for_each(|number| delete(&cluster, &key(number)));
    drop(cluster);
    for (node, backup) in (1..).zip(&backups) {
        restore(backup, &data(home.path(), node));
    }
    let cluster = start(home.path(), 3);
    expected.compare(&cluster);
    expected.put(&cluster, 0..150, 4);
    expected.compare(&cluster);
}

#[test]
fn unfinished_backups_and_invalid_targets_are_rejected() {
    let home = tempfile::tempdir().unwrap();
    drop(start(home.path(), 1));
    let data = data(home.path(), 1);
    let (whole, half) = (home.path().join("whole"), home.path().join("half"));
    assert!(back_up(&data, &whole).status.success());
    let again = back_up(&data, &whole);
    assert!(
        again.status.code() == Some(1) && output_text(&again).contains("the target directory is not empty"),
        "{}",
        output_text(&again)
    );
    for inside in ["backup", "backup/of/today"] {
        let inside = back_up(&data, &data.join(inside));
        assert!(
            inside.status.code() == Some(1) && output_text(&inside).contains("inside the data"),
            "{}",
            output_text(&inside)
        );
        assert!(!data.join("backup").exists());
    }
    let nested = home.path().join("backups/of/today");
    assert!(back_up(&data, &nested).status.success() && inspect(&nested, None).status.success());
    let winding = back_up(&data, &home.path().join("none/../data"));
    assert!(
        winding.status.code() == Some(1) && output_text(&winding).contains("must not contain .."),
        "{}",
        output_text(&winding)
    );

    restore(&whole, &data);
    std::fs::write(data.join("backup-unfinished"), "").unwrap();
    let served = serve(home.path());
    assert!(
        served.status.code() == Some(2) && output_text(&served).contains("an incomplete backup"),
        "{}",
        output_text(&served)
    );
    let copied = back_up(&data, &half);
    assert!(
        copied.status.code() == Some(1) && output_text(&copied).contains("an incomplete backup"),
        "{}",
        output_text(&copied)
    );
}

/// Sets `storage.encryption_key_file` in the first node's configuration.
fn encrypt_with(home: &Path, keys: &str) {
    let text = std::fs::read_to_string(config(home)).unwrap();
    let others = text.lines().filter(|line| !line.starts_with("encryption_key_file"));
    let mut lines: Vec<String> = others.map(str::to_owned).collect();
    let storage = lines.iter().position(|line| line == "[storage]").unwrap_or_else(|| {
        lines.push("[storage]".into());
        lines.len() - 1
    });
    lines.insert(storage + 1, format!("encryption_key_file = {keys}"));
    std::fs::write(config(home), lines.join("\n")).unwrap();
}

fn value_of_any_size(number: usize) -> Vec<u8> {
    format!("plain words {number}, ").into_bytes().repeat(1 + number % 400)
}

fn contains_bytes(directory: &Path, needle: &[u8]) -> bool {
    let mut files = std::fs::read_dir(directory).unwrap().map(|entry| std::fs::read(entry.unwrap().path()).unwrap());
    files.any(|bytes| bytes.windows(needle.len()).any(|window| window == needle))
}

#[test]
#[ignore = "slow tier"]
fn encrypted_backup_can_only_be_restored_with_its_key() {
    let home = tempfile::tempdir().unwrap();
    let (backup, key_file) = (home.path().join("backup"), home.path().join("node1").join("node.key"));
    // Start once to generate the configuration. No data is written yet.
    drop(start(home.path(), 1));
    std::fs::write(&key_file, "0f".repeat(32)).unwrap();
    encrypt_with(home.path(), "[\"node.key\"]");
    let cluster = start(home.path(), 1);
    (0..600).for_each(|number| cluster.put(key(number).as_bytes(), &value_of_any_size(number)));
    (0..50).for_each(|number| delete(&cluster, &key(number)));
    let output = back_up(&data(home.path(), 1), &backup);
    assert!(output.status.success() && !output_text(&output).contains(" 0 files linked"), "{}", output_text(&output));
    // This write comes after the backup, so the restore undoes it.
    cluster.put(key(599).as_bytes(), b"later");
    drop(cluster);
    assert!(!contains_bytes(&backup, b"plain words"));
    let inspected = inspect(&backup, Some(&key_file));
    assert!(inspected.status.success() && output_text(&inspected).contains("object: "), "{}", output_text(&inspected));
    let without_key = inspect(&backup, None);
    assert!(
        without_key.status.code() == Some(1) && output_text(&without_key).contains("not decrypted"),
        "{}",
        output_text(&without_key)
    );

    restore(&backup, &data(home.path(), 1));
    encrypt_with(home.path(), "[]");
    let served = serve(home.path());
    let no_key = "the data directory is encrypted; set storage.encryption_key_file";
    assert!(served.status.code() == Some(2) && output_text(&served).contains(no_key), "{}", output_text(&served));
    encrypt_with(home.path(), "[\"node.key\"]");
    std::fs::write(&key_file, "1e".repeat(32)).unwrap();
    let served = serve(home.path());
    let wrong_key = "no key in storage.encryption_key_file can decrypt data key 1 of this data directory";
    assert!(served.status.code() == Some(2) && output_text(&served).contains(wrong_key), "{}", output_text(&served));
    std::fs::write(&key_file, "0f".repeat(32)).unwrap();

    let cluster = start(home.path(), 1);
    for number in 0..600 {
        let expected = (number >= 50).then(|| value_of_any_size(number));
        assert_eq!(get(&cluster, &key(number)), expected, "{number}");
    }
}
