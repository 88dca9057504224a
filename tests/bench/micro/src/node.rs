//! Benchmarks of a complete PUT and GET through the core of all involved nodes, without disk or network.

use super::cluster::Cluster;
use super::samples::{key, new_content};
use super::{Case, Operation, operation};
use dunlin::replication::{Command, Condition, Operation as KeyOperation, Options, Outcome};

/// The cases of this group.
pub const CASES: &[Case] = &[
    case("put, 1 node", || put(1)),
    case("get, 1 node", || get(1)),
    case("put, 3 nodes", || put(3)),
    case("get, 3 nodes", || get(3)),
    case("put with a token, 3 nodes", || put_with_token(3)),
];

/// Number of keys that the commands cycle through.
const KEYS: u64 = 512;

const fn case(name: &'static str, prepare: fn() -> Operation) -> Case {
    Case { group: "node", name, rounds: 2 * KEYS as u32, prepare }
}

/// Returns a generator of commands that cycles through the keys.
fn in_turn(key_operation: impl Fn() -> KeyOperation) -> impl FnMut() -> Command {
    let mut keys = (0..KEYS).map(key).collect::<Vec<_>>().into_iter().cycle();
    move || {
        let key = keys.next().expect("the cycle is infinite");
        Command { key, operation: key_operation(), options: Options::default() }
    }
}

fn write() -> KeyOperation {
    KeyOperation::Write { content: Some(new_content()), seen: None, condition: Condition::Always }
}

/// Returns a cluster in which every key has been written twice.
fn loaded(nodes: u64) -> Cluster {
    let mut cluster = Cluster::of(nodes);
    let mut next = in_turn(write);
    (0..2 * KEYS).for_each(|_| written(&cluster.execute(next())));
    cluster
}

fn put(nodes: u64) -> Operation {
    let (mut cluster, mut next) = (loaded(nodes), in_turn(write));
    operation(move || written(&cluster.execute(next())))
}

fn written(outcome: &Option<Outcome>) {
    assert!(matches!(outcome, Some(Outcome::Written(_))), "the write failed: {outcome:?}");
}

fn get(nodes: u64) -> Operation {
    let (mut cluster, mut next) = (loaded(nodes), in_turn(|| KeyOperation::Get));
    operation(move || {
        let outcome = cluster.execute(next());
        let Some(Outcome::Read(result)) = &outcome else { panic!("the read failed: {outcome:?}") };
        assert_eq!(result.state.versions.len(), 1, "sequential writes must not create siblings");
        outcome
    })
}

/// Writes one key repeatedly, each time with the context from the previous write.
fn put_with_token(nodes: u64) -> Operation {
    let mut cluster = loaded(nodes);
    let mut seen = None;
    operation(move || {
        let key_operation =
            KeyOperation::Write { content: Some(new_content()), seen: seen.take(), condition: Condition::Always };
        let outcome = cluster.execute(Command { key: key(1), operation: key_operation, options: Options::default() });
        let Some(Outcome::Written(result)) = outcome else { panic!("the write failed: {outcome:?}") };
        seen = Some(result.context);
    })
}
