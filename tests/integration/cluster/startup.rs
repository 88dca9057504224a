//! Error messages and exit statuses of a node that cannot start.

use crate::support::manual_cluster::{Cluster, free_port_pair};
use crate::support::process::{dunlin, dunlin_at, status_and_last_line};
use dunlin_host::data_dir::disk::RealDisk;
use dunlin_host::data_dir::identity::save_identity;
use dunlin_model::base::ClusterVersion;
use dunlin_model::causal::{Actor, DotSet};
use dunlin_model::ring::{Layout, PartitionId};
use dunlin_store::{Body, CodecOptions, Disk, Encryption, OpenOptions, Record, SecretKey, open};
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

/// The uid and gid of `nobody`. Permission tests cannot run as root, which bypasses permission checks.
const NOBODY: u32 = 65534;

/// The files of a one-node cluster.
struct Node(Cluster);

impl Node {
    fn new() -> Node {
        Node(Cluster::init(&[("a", free_port_pair())]))
    }

    fn home(&self) -> PathBuf {
        self.0.home().join("a")
    }

    fn data(&self) -> PathBuf {
        self.home().join("data")
    }

    fn serve(&self) -> Command {
        self.0.command("a")
    }

    /// Like `serve`, but runs as `nobody` if the test runs as root.
    fn serve_unprivileged(&self) -> Command {
        let serve = self.serve();
        if !rustix::process::geteuid().is_root() {
            return serve;
        }
        // The build directory may be private to root. Another process makes the copy, because a child of this one could
        // inherit the open file, and executing it would then fail with ETXTBSY.
        let binary = self.home().join("dunlin");
        assert!(Command::new("cp").arg(serve.get_program()).arg(&binary).status().unwrap().success());
        fs::set_permissions(self.0.home().parent().unwrap(), Permissions::from_mode(0o755)).unwrap();
        chown_to_nobody(&self.0.home());
        let mut command = dunlin_at(&binary);
        command.args(serve.get_args()).uid(NOBODY).gid(NOBODY);
        command
    }
}

fn chown_to_nobody(path: &Path) {
    chown(path, Some(NOBODY), Some(NOBODY)).unwrap();
    if path.is_dir() {
        fs::read_dir(path).unwrap().for_each(|entry| chown_to_nobody(&entry.unwrap().path()));
    }
}

/// Runs the command and returns its exit status and the last line of its standard error.
fn run_to_exit(mut command: Command) -> (Option<i32>, String) {
    status_and_last_line(command.output().unwrap())
}

#[test]
fn data_directory_that_is_a_file_is_rejected() {
    let node = Node::new();
    fs::remove_dir_all(node.data()).unwrap();
    fs::write(node.data(), "").unwrap();
    let (status, message) = run_to_exit(node.serve());
    assert_eq!(
        (status, message),
        (Some(2), format!("dunlin: node.data_dir {}: not a directory", node.data().display()))
    );
}

/// The cluster may have grown since its creation, so restarting it as an empty cluster could destroy data.
#[test]
fn sole_founding_node_does_not_start_without_its_data() {
    let node = Node::new();
    fs::remove_dir_all(node.data()).unwrap();
    let (status, message) = run_to_exit(node.serve());
    assert!(status == Some(2) && message.contains("\"a\" belongs to an existing cluster"), "{status:?} {message}");
    assert_eq!(fs::read_dir(node.data()).unwrap().count(), 0, "the failed start must not create files");
}

#[test]
fn binary_outside_the_cluster_version_is_refused_and_changes_nothing() {
    let node = Node::new();
    let running = node.0.serve("a", &[]);
    running.wait_ready();
    running.stop();
    let path = node.data().join("layout.json");
    let files = || -> BTreeMap<_, _> {
        let paths = fs::read_dir(node.data()).unwrap().map(|entry| entry.unwrap().path());
        paths.map(|path| (path.clone(), fs::metadata(path).unwrap().modified().unwrap())).collect()
    };
    for (version, remedy) in [
        (200, "Install a release that supports cluster version 200"),
        (2, "For this node, run: dunlin migrate --config "),
    ] {
        let mut layout: Layout = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        layout.cluster_version = ClusterVersion(version);
        save_identity(&node.data(), layout.nodes[0].id, &layout).unwrap();
        let before = files();
        let (status, message) = run_to_exit(node.serve());
        assert!(status == Some(2) && message.contains(remedy), "{status:?} {message}");
        assert_eq!(files(), before);
    }
}

#[test]
fn permission_error_names_the_path_and_the_remedy() {
    let node = Node::new();
    let needed = "the node's user must own the data directory and its files, and the file system must be writable";
    let command = node.serve_unprivileged();
    fs::set_permissions(node.data(), Permissions::from_mode(0o555)).unwrap();
    let (status, message) = run_to_exit(command);
    assert!(
        status == Some(2) && message.contains("Permission denied") && message.ends_with(needed),
        "{status:?} {message}"
    );
    assert!(message.contains(node.data().to_str().unwrap()), "{message}");
    fs::set_permissions(node.data(), Permissions::from_mode(0o755)).unwrap();
    let manifest = node.data().join("manifest");
    fs::write(&manifest, "").unwrap();
    fs::set_permissions(&manifest, Permissions::from_mode(0o000)).unwrap();
    let (status, message) = run_to_exit(node.serve_unprivileged());
    assert!(status == Some(2) && message.contains("open manifest: Permission denied"), "{status:?} {message}");
    assert!(message.ends_with(needed), "{message}");
}

#[test]
fn file_descriptor_exhaustion_is_reported() {
    let node = Node::new();
    let mut command = Command::new("sh");
    // It does not matter which system call runs out of descriptors first.
    command.args(["-c", "ulimit -n 9; exec \"$0\" serve --config \"$1\"", env!("CARGO_BIN_EXE_dunlin")]);
    command.arg(node.home().join("node.toml"));
    let (status, message) = run_to_exit(command);
    assert!(status == Some(1) && message.contains("Too many open files"), "{status:?} {message}");
}

#[test]
fn unknown_files_are_logged_and_locked_directory_is_rejected() {
    let node = Node::new();
    fs::write(node.data().join("notes.txt"), "").unwrap();
    let locked = RealDisk::open(node.data()).unwrap();
    locked.lock().unwrap();
    let pid = node.home().join("pid");
    fs::write(&pid, "pid of the running node").unwrap();
    let output = node.serve().output().unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    assert!(
        output.status.code() == Some(2) && message.contains("another process has locked this data directory"),
        "{message}"
    );
    assert_eq!(fs::read_to_string(pid).unwrap(), "pid of the running node");

    drop(locked);
    let log = node.0.serve("a", &[]).wait_ready().log();
    let logged: Vec<&str> = log.lines().filter(|line| line.contains("unknown files")).collect();
    assert!(matches!(logged[..], [line] if line.contains("INFO") && line.contains("notes.txt")), "{log}");
    assert!(node.data().join("notes.txt").exists());
}

/// Returns a master key as 64 hexadecimal digits.
fn digits(byte: u8) -> String {
    format!("{byte:02x}").repeat(32)
}

/// Creates an encrypted store with one record in the node's data directory.
fn encrypt(node: &Node, master: u8) {
    let layout: Layout = serde_json::from_slice(&fs::read(node.home().join("layout.json")).unwrap()).unwrap();
    save_identity(&node.data(), layout.nodes[0].id, &layout).unwrap();
    let options = OpenOptions {
        codec: CodecOptions {
            encryption: Some(Encryption {
                master_keys: vec![SecretKey::new([master; 32])],
                fresh_data_key: SecretKey::new([0x77; 32]),
            }),
            ..CodecOptions::default()
        },
        ..OpenOptions::new(Actor(7), 1 << 20)
    };
    let mut log = open(Arc::new(RealDisk::open(node.data()).unwrap()), options).unwrap().log;
    log.append(&[Record { partition: PartitionId(1), body: Body::Join { dots: DotSet::EMPTY } }]).unwrap();
    log.close().unwrap();
}

/// Returns the contents of the store's files, excluding the lock file.
fn store_files(node: &Node) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = fs::read_dir(node.data()).unwrap().map(|entry| entry.unwrap().path());
    let is_store = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        dunlin_store::is_store_file(&dunlin_store::FileName(name.to_owned()))
    };
    entries.filter(is_store).map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

#[test]
fn missing_or_wrong_encryption_key_is_rejected_without_modifying_data() {
    let node = Node::new();
    encrypt(&node, 0xa1);
    let before = store_files(&node);
    let short = node.home().join("short.key");
    fs::write(&short, digits(0xa1).get(..60).unwrap()).unwrap();
    let (wrong, right) = (digits(0xb2), digits(0xa1));
    let refusals: [(Option<&str>, Option<&Path>, &str); 6] = [
        (None, None, "the data directory is encrypted; set storage.encryption_key_file"),
        (Some(&wrong), None, "no key in storage.encryption_key_file can decrypt data key 1 of this data directory"),
        (Some("0xa1"), None, "expected one or two keys of 64 hexadecimal digits"),
        (None, Some(&short), "does not contain a key; expected 32 random bytes (not text) or 64 hexadecimal digits"),
        (None, Some(Path::new("/nowhere/key")), "cannot read the encryption key file /nowhere/key: No such file"),
        (Some(&right), Some(&short), "use only one of them"),
    ];
    for (variable, file, expected) in refusals {
        let mut command = node.serve();
        command.envs(variable.map(|digits| ("DUNLIN_STORAGE_ENCRYPTION_KEY", digits)));
        command.args(file.map(|file| format!("--storage-encryption-key-file={}", file.display())));
        let (status, message) = run_to_exit(command);
        assert!(status == Some(2) && message.contains(expected), "{status:?} {message}");
        assert!(!message.contains(&right) && !message.contains(&wrong) && !message.contains("a1a1a1"), "{message}");
    }
    assert_eq!(store_files(&node), before);
}

#[test]
fn key_file_readable_by_others_causes_a_warning() {
    let node = Node::new();
    encrypt(&node, 0xa1);
    let key = node.home().join("node.key");
    fs::write(&key, digits(0xb2)).unwrap();
    for (mode, warned) in [(0o600, None), (0o640, Some("0640")), (0o604, Some("0604")), (0o400, None)] {
        fs::set_permissions(&key, Permissions::from_mode(mode)).unwrap();
        let mut command = node.serve();
        command.arg(format!("--storage-encryption-key-file={}", key.display()));
        let output = command.output().unwrap();
        let message = String::from_utf8(output.stderr).unwrap();
        // This error shows that the node went on to use the key, which does not match the directory.
        assert!(output.status.code() == Some(2) && message.contains("can decrypt data key"), "{message}");
        let advice = format!("chmod 600 {}", key.display());
        let logged = message.lines().find(|line| line.contains("WARN") && line.contains(&advice));
        assert_eq!(logged.is_some(), warned.is_some(), "{mode:o}: {message}");
        assert!(logged.zip(warned).is_none_or(|(logged, mode)| logged.contains(mode)), "{message}");
    }
}

#[test]
fn inspect_needs_the_encryption_key_only_for_records() {
    let node = Node::new();
    encrypt(&node, 0xa1);
    let key = node.home().join("node.key");
    fs::write(&key, [0xa1; 32]).unwrap();
    let inspected = |arguments: &[&str]| {
        let mut command = dunlin();
        let output = command.arg("inspect").arg(node.data()).args(arguments).output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let before = store_files(&node);
    let (status, without_key) = inspected(&["--verify"]);
    assert!(
        status == Some(1) && without_key.contains("encrypted under data key 1") && !without_key.contains("join: 1"),
        "{without_key}"
    );
    let locked = "encrypted: 1 segments and 1 key files not decrypted (checksums of";
    assert!(
        without_key.contains(locked) && without_key.contains("--encryption-key-file or DUNLIN_STORAGE_"),
        "{without_key}"
    );
    assert!(without_key.ends_with("verification is incomplete: no encryption key was given\n"), "{without_key}");
    let (status, structure) = inspected(&[]);
    assert!(status == Some(0) && structure.contains("1 key files not decrypted; pass the key"), "{structure}");
    let (status, with_key) = inspected(&["--verify", "--encryption-key-file", key.to_str().unwrap()]);
    assert!(status == Some(0) && with_key.contains("join: 1") && !with_key.contains("not decrypted"), "{with_key}");
    fs::write(&key, [0xb2; 32]).unwrap();
    let (status, wrong) = inspected(&["--verify", "--encryption-key-file", key.to_str().unwrap()]);
    assert!(status == Some(1) && wrong.contains("can decrypt data key"), "{status:?} {wrong}");
    assert_eq!(store_files(&node), before);
}

#[test]
fn certificate_or_settings_of_another_cluster_are_rejected() {
    let (node, other) = (Node::new(), Node::new());
    let give = |names: &[&str]| {
        for name in names {
            fs::copy(other.home().join(name), node.home().join(name)).unwrap();
        }
    };
    give(&["certificate.pem", "key.pem"]);
    let (status, message) = run_to_exit(node.serve());
    assert!(status == Some(2) && message.contains("tls.certificate: it belongs to cluster"), "{status:?} {message}");
    // Use another cluster's settings and layout with this node's initialized data directory.
    give(&["node.toml", "layout.json", "ca.pem", "secret"]);
    let (status, message) = run_to_exit(node.serve());
    assert_eq!(status, Some(2), "{message}");
    assert!(
        message.contains("in the settings") || message.contains("this data directory belongs to node"),
        "{message}"
    );
}
