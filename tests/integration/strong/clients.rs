//! The Rust client's transactions, and the commands for strong keys.

use super::fixture::*;
use crate::support::manual_cluster::Node;
use crate::support::process::{Process, dunlin, open_terminal, runtime, wait_for};
use crate::support::requests::expect;
use dunlin_client::{Cluster, Lock, Method, Request, RequestError, RetryPolicy, Transaction, TransactionOptions};
use dunlin_host::platform::{PORTABLE_VARIABLE, platform};
use futures_util::future::try_join_all;
use futures_util::stream::{self, StreamExt};
use rustix::process::{Pid, Signal, kill_process};
use std::cell::Cell;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};
use tokio::sync::Barrier;

#[test]
fn clients_and_commands_use_transactions_and_locks() {
    let (_cluster, nodes) = start(&["--consistency", "strong"]);
    runtime().block_on(check_reruns(nodes[0].url()));
    runtime().block_on(check_second_acquisition(nodes[0].url()));
    check_updates(&nodes[0]);
    check_nested_locks(&nodes[1]);
    check_lock(&nodes[1]);
    check_waiter_order(&nodes[1]);
    check_process_tree(&nodes[1]);
    check_shell(&nodes[2]);
    check_pasted_lines(&nodes[2]);
}

async fn check_reruns(url: String) {
    let cluster = Cluster::connect([url]).await.unwrap();
    let (options, mut seen) = (TransactionOptions::default(), Vec::new());
    cluster.put(b"key", "first").await.unwrap();
    let append = async |transaction: &Transaction| {
        let value = transaction.get(b"key").await?.value().unwrap().clone();
        if seen.is_empty() {
            cluster.put(b"key", "changed").await?;
        }
        seen.push(value.clone());
        transaction.put(b"key", [&value[..], b"!"].concat()).await
    };
    Transaction::run(&cluster, &options, append).await.unwrap();
    assert_eq!(seen, ["first", "changed"]);
    let refused = RequestError::Unavailable("by the application".into());
    let fail = async |transaction: &Transaction| transaction.delete(b"key").await.and(Err::<(), _>(refused.clone()));
    assert_eq!(Transaction::run(&cluster, &options, fail).await, Err(refused));
    assert_eq!(cluster.get(b"key").await.unwrap().value().unwrap(), "changed!");

    // Each run changes the key that it has read, so only a run with a prefetched key can end.
    let audit = async |transaction: &Transaction| {
        let read = transaction.get(b"runs").await?;
        let runs = cluster.increment(b"runs", 1, None).await?;
        read.value().map(|_| runs).ok_or(RequestError::OutcomeUnknown("caused by an outdated read".into()))
    };
    assert_eq!(Transaction::run(&cluster, &options, audit).await, Ok(2));
}

async fn check_second_acquisition(url: String) {
    async fn acquire(cluster: Cluster, key: &[u8]) -> Result<Lock, RequestError> {
        Lock::acquire(&cluster, key, Duration::from_secs(600)).await
    }
    async fn hold(cluster: Cluster) {
        let lock = acquire(cluster.clone(), b"mine").await.unwrap();
        let again = tokio::time::timeout(Duration::from_secs(10), acquire(cluster.clone(), b"mine")).await.unwrap();
        assert!(again.unwrap_err().to_string().contains("already holds the lock"));
        acquire(cluster, b"mine/other").await.unwrap().release().await.unwrap();
        lock.release().await.unwrap();
    }
    let cluster = Cluster::connect([url]).await.unwrap();
    hold(cluster.clone()).await;
    try_join_all([(); 2].map(|()| tokio::spawn(hold(cluster.clone())))).await.unwrap();

    let lock = acquire(cluster.clone(), b"mine").await.unwrap();
    let mut task = tokio::spawn(hold(cluster.clone()));
    let mut futures = stream::FuturesUnordered::from_iter([hold(cluster.clone())]);
    let either = futures_util::future::select(&mut task, futures.next());
    assert!(tokio::time::timeout(Duration::from_millis(100), either).await.is_err());
    lock.release().await.unwrap();
    tokio::join!(task, futures.next()).0.unwrap();
}

#[test]
fn lock_and_transactions_survive_a_frozen_node() {
    let (_cluster, nodes) = start(&["--consistency", "strong"]);
    runtime().block_on(async {
        let policy = RetryPolicy { retry_for: Duration::from_secs(60), ..RetryPolicy::default() };
        let cluster = Cluster::connect([nodes[0].url()]).await.unwrap().with_retry_policy(policy);
        let lock = Lock::acquire(&cluster, b"lock", Duration::from_secs(1)).await.unwrap();
        let options = TransactionOptions::default();
        // Consecutive transactions begin on different nodes.
        let (begun, runs) = (Barrier::new(nodes.len()), Cell::new(0));
        let count = async |transaction: &Transaction| {
            if runs.replace(runs.get() + 1) < nodes.len() {
                begun.wait().await;
                nodes[0].signal(Signal::STOP);
            }
            transaction.increment(b"count", 1, None).await
        };
        let sums = try_join_all(nodes.iter().map(|_| Transaction::run(&cluster, &options, &count))).await.unwrap();
        assert_eq!(sums.iter().max(), Some(&3));
        assert!(tokio::time::timeout(Duration::from_secs(2), lock.lost()).await.is_err());
        let listed = cluster.send(list("lock")).await.unwrap().json().unwrap();
        assert_eq!(listed["items"][0]["revision"], lock.revision());
    });
}

fn check_updates(node: &Node) {
    let run = |line: &str| {
        let output = dunlin().args(line.split(' ')).args(["--url", &node.url()]).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    assert_eq!(run("touch count --ttl 1h").0, 1);
    assert_eq!(run("increment count --by -5"), (0, "-5\n".into()));
    assert_eq!(run("touch count --ttl 1h").0, 0);
    assert!(node.send(get("count")).header("dunlin-expires-at").is_some());
    assert_eq!(run("increment key").0, 3);
    for _ in 0..2 {
        assert_eq!(run("put once 1 --if-absent --idempotency-key a").0, 0);
        assert_eq!(run("increment once --idempotency-key b"), (0, "2\n".into()));
        assert_eq!(run("delete once --if-present --idempotency-key c").0, 0);
    }
    assert_eq!(run("increment once --by 2 --idempotency-key b").0, 3);
    assert_eq!(run("patch once {} --idempotency-key d").0, 1);
}

fn lock(node: &Node, ttl: &str, script: &str) -> Command {
    let mut command = dunlin();
    command.args(["lock", "lock", "--url", &node.url(), "--ttl", ttl, "--", "sh", "-c", script]);
    command
}

fn check_nested_locks(node: &Node) {
    let run = |script: &str| {
        let mut command = lock(node, "1h", script);
        command.env("D", dunlin().get_program()).env("DUNLIN_URL", node.url());
        let mut process = Process::start(command);
        (wait_for("the command to end", || process.exit_status()).code(), process.log())
    };
    for script in [r#""$D" lock lock -- true"#, r#""$D" lock loc -- "$D" lock lock -- true"#] {
        let (status, log) = run(script);
        assert!(status == Some(1) && log.contains("already holds it"), "{log}");
    }
    assert_eq!(run(r#""$D" lock loc -- "$D" lock lock2 -- sh -c "exit 7""#).0, Some(7));
    // The second command waits for a lock that belongs to its sibling, and not to its parent.
    let siblings = r#""$D" lock loc -- sh -c "echo; sleep 0.3" | { read line; "$D" lock loc -- sh -c "exit 7"; }"#;
    assert_eq!(run(siblings).0, Some(7));
}

fn check_lock(node: &Node) {
    let directory = tempfile::tempdir().unwrap();
    let script = "echo $DUNLIN_LOCK_REVISION >> log; sleep 0.1; echo $DUNLIN_LOCK_REVISION >> log; exit 7";
    let holders = [(); 3].map(|()| lock(node, "1h", script).current_dir(&directory).spawn().unwrap());
    assert_eq!(holders.map(|mut holder| holder.wait().unwrap().code()), [Some(7); 3]);
    let log = std::fs::read_to_string(directory.path().join("log")).unwrap();
    let mut revisions: Vec<u64> = log.lines().map(|line| line.parse().unwrap()).collect();
    assert!(revisions.is_sorted(), "{log}");
    revisions.dedup();
    assert_eq!(revisions.len(), 3);

    let mut holder = Process::start(lock(node, "5s", "echo started; sleep 600"));
    wait_for("the command to start", || holder.log().contains("started").then_some(()));
    expect(204, node.send(delete("lock")));
    expect(201, node.send(put("lock", "another holder")));
    assert_eq!(wait_for("the command to be terminated", || holder.exit_status()).code(), Some(1));
    assert_eq!(value(node.send(get("lock"))), "another holder");

    let mut waiter = Process::start(lock(node, "1s", "true"));
    wait_for("the remedy", || waiter.log().contains("separate key").then_some(()));
    assert_eq!(wait_for("the refusal", || waiter.exit_status()).code(), Some(1));
}

fn check_waiter_order(node: &Node) {
    expect(204, node.send(delete("lock")));
    expect(200, node.send(post("/locks/acquire", &serde_json::json!({"key": "lock", "holder": "ada", "ttl": "1h"}))));
    let [first, second, mut cancelled, last] = [1, 2, 3, 4].map(|count| {
        let waiter = lock(node, "1h", "printf %020d $DUNLIN_LOCK_REVISION").stdout(Stdio::piped()).spawn().unwrap();
        wait_for("the waiter to join", || {
            let queue = node.send(get("lock#dunlin-queue")).json()?;
            (queue.as_array()?.len() == count).then_some(())
        });
        waiter
    });
    kill_process(Pid::from_child(&cancelled), Signal::TERM).unwrap();
    assert_eq!(cancelled.wait().unwrap().code(), Some(1));
    expect(204, node.send(delete("lock")));
    let revisions = [first, second, last].map(|waiter| waiter.wait_with_output().unwrap().stdout);
    assert!(revisions.is_sorted_by(|earlier, later| earlier < later));
    assert!(listed_keys(node.send(list("lock"))).is_empty());
}

fn check_process_tree(node: &Node) {
    let detach = if cfg!(target_os = "linux") && std::env::var_os(PORTABLE_VARIABLE).is_none() { "setsid" } else { "" };
    let script = format!("({detach} sh -c 'trap \"\" TERM; echo $$; exec sleep 120' &); sleep 120");
    let holders = [Signal::TERM, Signal::KILL, Signal::STOP].map(|signal| {
        let (key, mut command) = (format!("tree/{}", signal.as_raw()), dunlin());
        command.args(["lock", &key, "--url", &node.url(), "--ttl", "5s", "--", "sh", "-c", &script]);
        let holder = Process::start(command);
        let worker: u32 = wait_for("the worker to start", || holder.log().trim().parse().ok());
        holder.signal(signal);
        (key, worker, holder)
    });
    for (key, worker, _) in &holders {
        wait_for("the lock to end", || (node.send(get(key)).status == 404).then_some(()));
        assert_eq!(platform().process(*worker), None, "{key}");
    }
}

fn check_shell(node: &Node) {
    let run = |script: &str| {
        let mut shell = dunlin();
        shell.args(["shell", "--url", &node.url()]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut shell = shell.spawn().unwrap();
        shell.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
        let output = shell.wait_with_output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap().replace('\n', "|"))
    };
    let nested = "begin sh/\nput sh/a 'one two'\nbegin\ndelete sh/a\nget sh/a\nrollback\nlist sh/\ncommit\nget sh/a\n";
    assert_eq!(run(nested), (0, "depth 1|ok|depth 2|ok|(not found)|depth 1|sh/a|committed|one two|".into()));
    let updates = "increment n\nbegin\nincrement n 2\ntouch n 1h\ncommit\nget n\n";
    assert_eq!(run(updates), (0, "1|depth 1|3|ok|committed|3|".into()));
    assert_eq!(run("begin\ndelete sh/a\nmistake\ncommit\n"), (1, "depth 1|ok|".into()));
    assert_eq!(run("begin\ndelete sh/a\n"), (1, "depth 1|ok|".into()));
    assert_eq!(value(node.send(get("sh/a"))), "one two");

    let mut shell = dunlin();
    shell.args(["shell", "--url", &node.url()]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut shell = shell.spawn().unwrap();
    let mut input = shell.stdin.take().unwrap();
    input.write_all(b"begin sh/\n").unwrap();
    assert_eq!(BufReader::new(shell.stdout.take().unwrap()).lines().next().unwrap().unwrap(), "depth 1");
    let expiry = || {
        let open = node.send(Request::raw(Method::GET, "/transactions")).json().unwrap();
        let own = open["transactions"].as_array().unwrap().iter().find(|one| one["exclusive"] == "sh/").unwrap();
        humantime::parse_rfc3339(own["expires_at"].as_str().unwrap()).unwrap()
    };
    let first = expiry();
    assert!(first < SystemTime::now() + Duration::from_secs(60));
    wait_for("the idle shell to renew", || (expiry() > first + Duration::from_secs(1)).then_some(()));
    kill_process(Pid::from_child(&shell), Signal::TERM).unwrap();
    assert_eq!(shell.wait().unwrap().code(), Some(1));
    wait_for("the prefix to be writable", || node.send(put("sh/a", "three")).status.is_success().then_some(()));
}

fn check_pasted_lines(node: &Node) {
    let (mut keyboard, terminal) = open_terminal();
    let mut shell = dunlin();
    shell.args(["shell", "--url", &node.url()]).env("TERM", "xterm").stdout(terminal.try_clone().unwrap());
    let mut shell = shell.stdin(terminal).spawn().unwrap();
    BufReader::new(&keyboard).read_until(b'>', &mut Vec::new()).unwrap();
    keyboard.write_all(b"put pasted/a 1\r\tput\tpasted/b 'x \t\ty'\r").unwrap();
    wait_for("the second line to run", || node.send(get("pasted/b")).status.is_success().then_some(()));
    assert_eq!(node.send(get("pasted/b")).body, "x \t\ty");
    keyboard.write_all(b"put pasted/c \xe9 x\r").unwrap();
    assert!(!wait_for("invalid input to end the shell", || shell.try_wait().unwrap()).success());
}
