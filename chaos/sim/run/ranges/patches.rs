//! Clients that append unique numbers to a JSON array, which shows every lost or repeated patch.

use super::stages::config;
use super::stock::{check_sale, sell};
use super::switch::create_namespace;
use crate::checkers::{Property, Violation};
use crate::config::RunConfig;
use crate::engine::{Counters, Verbosity};
use crate::machine::DunlinMachine;
use crate::run::script::run_script;
use crate::run::simulation::{STARTUP_TIME, Simulation};
use crate::workload::{ClusterIo, FIRST_GROUP};
use dunlin_core::client::NodeClient;
use dunlin_core::listing::ListingError;
use dunlin_core::replication::{
    Command, Condition, ContentPatch, Failure, KeyView, NewContent, Operation, Options, Outcome,
};
use dunlin_model::base::{Key, Random, WallTime};
use dunlin_model::filter::{Patch, PatchFormat};
use dunlin_model::policy::Namespace;
use futures_util::future::{join, join_all};
use std::time::Duration;

const CLIENTS: usize = 64;

/// The number of keys that are patched under faults, one after another.
const FAULTY_KEYS: usize = 4;

/// Under faults, the clients start at this interval.
const INTERVAL: Duration = Duration::from_millis(50);

/// The number of keys on which patches race with a plain put or delete.
const PLAIN_RACES: usize = 16;

/// Runs one seed on an eventual or a strong table. Returns the counters of the run, or its violations.
pub fn patches(seed: u64) -> Result<Counters, Vec<Violation>> {
    let mut random = Random::from_seed(seed);
    let config = RunConfig { watchers: 0, ..config(&mut random) };
    let mut simulation = Simulation::new(config, random, &DunlinMachine::build, Verbosity::Quiet);
    if run_stages(&mut simulation).is_none() || simulation.has_failed() {
        return Err(simulation.world.cx.violations().to_vec());
    }
    Ok(simulation.into_report(seed, String::new()).counters)
}

fn run_stages(simulation: &mut Simulation) -> Option<()> {
    simulation.start_nodes();
    simulation.run_for(STARTUP_TIME);
    create_namespace(simulation)?;
    simulation.start_activity();
    let sale = sell(simulation)?;
    let mut races = Vec::new();
    for number in 0..FAULTY_KEYS {
        races.push(race(simulation, number, INTERVAL)?);
    }
    simulation.heal();
    simulation.converge();
    check_sale(simulation, sale)?;
    for (key, outcomes) in races {
        check(simulation, key, &outcomes)?;
    }
    let (key, outcomes) = race(simulation, FAULTY_KEYS, Duration::ZERO)?;
    check(simulation, key, &outcomes)?;
    let failure = outcomes.iter().find(|outcome| !matches!(outcome, Outcome::Read(_)));
    if failure.is_some() {
        simulation.world.cx.fail(Property::Availability, format!("without faults: {failure:?}"));
    }
    for number in 0..PLAIN_RACES {
        race_with_plain_write(simulation, number)?;
    }
    Some(())
}

/// Checks that a plain put or delete takes effect, whichever of the concurrent patches precede it (race rule).
fn race_with_plain_write(simulation: &mut Simulation, number: usize) -> Option<()> {
    let is_put = number.is_multiple_of(2);
    let (outcome, shown) = run_script(simulation, "racing", async move |cluster| {
        let key = create(&cluster, &format!("{FIRST_GROUP}plain{number}"), "[]").await;
        let node = cluster.connect_to_any()?;
        let content = is_put.then(|| NewContent { value: "[null]".into(), ..NewContent::default() });
        let operation = Operation::Write { content, seen: None, condition: Condition::Always };
        let write = async {
            cluster.sleep(Duration::from_micros(500) * number as u32).await;
            node.execute(Command { key: key.clone(), operation, options: Options::default() }).await
        };
        let patches = join_all((0..4).map(|client| append(&cluster, &key, client, Duration::from_millis(1))));
        let (outcome, _) = join(write, patches).await;
        // The rule is for the default conflict mode. The other simulated clients ask for all siblings.
        let view = KeyView::new(node.get(&key, Options::default()).await?, WallTime(0), &Namespace::default());
        Ok((outcome, Vec::from_iter(view.shown().map(|sibling| sibling.content.value.clone()))))
    })?;
    if shown.len() != usize::from(is_put) || shown.iter().any(|value| !value.starts_with(b"[null")) {
        simulation.world.cx.fail(Property::Durability, format!("a read shows {shown:?} after {outcome:?}"));
    }
    Some(())
}

/// Creates a key, to which each client appends its index. Returns the key and the outcome of each client.
fn race(simulation: &mut Simulation, number: usize, interval: Duration) -> Option<(Key, Vec<Outcome>)> {
    run_script(simulation, "patching", async move |cluster| {
        let key = create(&cluster, &format!("{FIRST_GROUP}{number}"), "[]").await;
        let outcomes = join_all((0..CLIENTS).map(|client| append(&cluster, &key, client, interval))).await;
        Ok((key, outcomes))
    })
}

pub(super) async fn create(cluster: &ClusterIo, name: &str, value: &str) -> Key {
    let content = Some(NewContent { value: value.to_owned().into(), ..NewContent::default() });
    let put = Operation::Write { content, seen: None, condition: Condition::Absent };
    let created = cluster.until_success(async |node| {
        let key = node.key(name.as_bytes());
        match node.execute(Command { key: key.clone(), operation: put.clone(), options: Options::default() }).await {
            Outcome::Failed(failure) => Err(ListingError::Failed(failure)),
            _ => Ok(key),
        }
    });
    created.await
}

pub(super) async fn append(cluster: &ClusterIo, key: &Key, client: usize, interval: Duration) -> Outcome {
    cluster.sleep(interval * client as u32).await;
    let Ok(node) = cluster.connect_to_any() else { return Outcome::Failed(Failure::NotReady) };
    let text = format!(r#"[{{"op": "add", "path": "/-", "value": {client}}}]"#);
    let patch = Patch::new(PatchFormat::Json, text.into()).expect("the patch is valid");
    let patch = ContentPatch { patch, expiry: None.into(), max_bytes: usize::MAX };
    let operation = Operation::Patch(patch, Condition::Always);
    match node.execute(Command { key: key.clone(), operation, options: Options::default() }).await {
        Outcome::Failed(Failure::NotReady) if node.has_exited() => {
            Outcome::Failed(Failure::OutcomeUnknown { required: 0, acks: 0, coordinator: None })
        }
        outcome => outcome,
    }
}

/// Checks that the key has one value, and compares it with the outcomes.
pub(super) fn check(simulation: &mut Simulation, key: Key, outcomes: &[Outcome]) -> Option<()> {
    let state = run_script(simulation, "reading", async move |cluster| {
        Ok(cluster.until_success(async |node| node.get(&key, Options::default()).await).await)
    })?;
    let values = Vec::from_iter(state.versions.iter().map(|version| String::from_utf8_lossy(&version.content.value)));
    for (client, outcome) in outcomes.iter().enumerate() {
        let count = |value: &str| value.split(['[', ',', ']']).filter(|item| item.parse() == Ok(client)).count();
        let found = values.iter().map(|value| count(value)).max().unwrap_or_default();
        let (name, allowed) = match outcome {
            Outcome::Failed(failure) if failure.nothing_written() => ("refused", 0..=0),
            Outcome::Failed(_) => ("unknown", 0..=1),
            _ => ("acknowledged", 1..=1),
        };
        simulation.world.cx.count(&format!("patches: {name}"));
        if !allowed.contains(&found) {
            let detail = format!("the patch {client} occurs {found} times in {values:?} after {outcome:?}");
            simulation.world.cx.fail(Property::Durability, detail);
        }
    }
    if values.len() != 1 {
        simulation.world.cx.fail(Property::OneWinner, format!("the patches have left the values {values:?}"));
    }
    Some(())
}
