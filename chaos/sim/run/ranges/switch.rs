//! Changes the schema of the table beside writes, crashes and other changes (freeze rule).

use super::schema_requests::{MAX_ATTEMPTS, Response, Step, repeat, run_writes, send};
use super::stages::config;
use crate::checkers::Property;
use crate::config::{Fault, RunConfig, pick};
use crate::engine::Verbosity;
use crate::machine::DunlinMachine;
use crate::run::report::Report;
use crate::run::script::{Pending, run_script, spawn, wait_for};
use crate::run::simulation::{CHECK_INTERVAL, STARTUP_TIME, Simulation};
use crate::workload::{ClusterIo, FIRST_GROUP, NodeIo, TABLE_PREFIX, draw_key, overwrite};
use crate::world::MAX_REPLAY_DELAY;
use dunlin_core::control::ApplyError;
use dunlin_core::listing::{ListDetail, ListingError, ListingMode, Pager};
use dunlin_core::replication::{Options, Quorum};
use dunlin_core::schema::{SchemaError, Switch};
use dunlin_model::base::{Key, KeyPrefix, Random};
use dunlin_model::causal::DotSet;
use dunlin_model::policy::{PolicyEdit, namespace_entry_name};
use dunlin_model::ring::{KeySchema, Layout};
use dunlin_store::KeyQuery;
use serde_json::json;
use std::sync::Arc;

/// The number of keys that are written and deleted before the change.
const LEFTOVERS: usize = 6;

/// The steps at which the node of a request may crash.
const CRASHES: [Option<Step>; 5] =
    [None, Some(Step::Proposing), Some(Step::Freezing), Some(Step::Frozen), Some(Step::Ending)];

/// A put beside a change: the name of its key, and its result.
type RacingPut = (String, Pending<Result<(), ListingError>>);

/// Runs one seed that takes the table through several schemas. Unlike in the other runs of a table, any fault can occur.
pub fn schema_changes(seed: u64, verbosity: Verbosity) -> Report {
    let mut random = Random::from_seed(seed);
    let faults = Fault::ALL.into_iter().filter(|_| random.chance(0.3)).collect();
    let config = RunConfig { faults, watchers: 0, ..config(&mut random) };
    let mut simulation = Simulation::new(config, random, &DunlinMachine::build, verbosity);
    simulation.start_nodes();
    simulation.run_for(STARTUP_TIME);
    simulation.start_activity();
    if change_schemas(&mut simulation, 3, &CRASHES).is_some() {
        simulation.run_liveness_phase();
    }
    simulation.into_report(seed, format!("--schemas --seed {seed}"))
}

/// Takes the table through up to three schemas, each of which leaves deleted keys behind.
pub(super) fn create_namespace(simulation: &mut Simulation) -> Option<()> {
    let changes = pick(simulation.world.cx.random(), &[1, 1, 2, 3]);
    change_schemas(simulation, changes, &[None])
}

fn change_schemas(simulation: &mut Simulation, changes: usize, crashes: &[Option<Step>]) -> Option<()> {
    let mut current = KeySchema::default();
    for _ in 0..changes {
        let random = simulation.world.cx.random();
        let partition_segments = pick(random, &[None, Some(1), Some(1)]);
        let next = KeySchema { is_strong: random.chance(0.5), is_counter: false, partition_segments };
        if next != current {
            let crash = pick(random, crashes);
            change_schema(simulation, next, crash)?;
            current = next;
        }
    }
    Some(())
}

/// Gives `schema` to the table after it has had keys, and leaves it empty. Only the first attempt has the `crash`.
fn change_schema(simulation: &mut Simulation, schema: KeySchema, mut crash: Option<Step>) -> Option<()> {
    let before = simulation.world.nodes.newest_layout();
    let layout = Arc::clone(&before);
    run_writes(simulation, "writing before the change", async move |cluster| {
        let draw = |_| layout.place(Key::new(draw_key(&cluster, FIRST_GROUP)).expect("the key is short"));
        let keys = Vec::from_iter((0..LEFTOVERS).map(draw));
        for key in &keys {
            cluster.until_success(async |node| overwrite(&node, key, Some("leftover".into())).await).await;
        }
        delete(&cluster, &keys).await;
    })?;
    let requests = draw_requests(simulation.world.cx.random(), &before, schema);
    let switch = requests[0].last().expect("a request is not empty");
    let mut may_be_applied =
        switch.is_in(&before) || requests[1..].iter().flatten().any(|other| other.prefix == switch.prefix);
    let mut may_write_late = false;
    repeat(simulation, |simulation, attempt| {
        // A put during the proposal usually cancels the change.
        let races_with_proposal = attempt == 0 && simulation.world.cx.random().chance(0.5);
        // A put can also reach a node before the freeze does, so the racing ends with the faults.
        let races_with_freeze = attempt <= MAX_ATTEMPTS;
        let mut puts = Vec::new();
        let responses = send(simulation, &requests, crash.take(), |simulation, step| {
            let races = if step == Step::Proposing { races_with_proposal } else { races_with_freeze };
            if races {
                puts.push(start_put(simulation, &before));
            }
        })?;
        may_be_applied |= !is_refusal(&responses[0]);
        check_outcome(simulation, switch, &before, &responses[0], may_be_applied);
        may_write_late |= check_puts(simulation, puts)?;
        if responses.iter().any(|response| matches!(response, Some(Err(SchemaError::NotEmpty(_))))) {
            empty_table(simulation)?;
        }
        Some(responses.iter().all(|response| *response == Some(Ok(()))))
    })?;
    let applied = KeySchema::own(&simulation.world.nodes.newest_layout(), &switch.prefix);
    if applied != schema {
        simulation.world.cx.fail(Property::NoLostUpdates, format!("the table has {applied:?} instead of {schema:?}"));
    }
    simulation.world.cx.count("schema: changed");
    if may_write_late {
        simulation.run_for(MAX_REPLAY_DELAY);
    }
    empty_table(simulation)
}

/// Returns concurrent requests that together give `schema` to the table. The first ends with a switch of the table, whose
/// other settings no earlier request has had.
fn draw_requests(random: &mut Random, before: &Layout, schema: KeySchema) -> Vec<Vec<Switch>> {
    let whole = Switch {
        prefix: KeyPrefix::new(TABLE_PREFIX),
        is_strong: Some(schema.is_strong),
        partition_segments: Some(schema.partition_segments),
        settings: Some(PolicyEdit::Set(json!({"after": before.version}).to_string())),
        ..Switch::default()
    };
    let prefix = KeyPrefix::new(format!("unused-{}/", before.version));
    let unused = Switch { prefix, is_counter: Some(true), ..Switch::default() };
    match random.below(5) {
        0 => vec![vec![whole]],
        1 => vec![vec![unused, whole]],
        2 => vec![vec![whole], vec![unused]],
        3 => vec![vec![whole.clone()], vec![whole]],
        _ => {
            let consistency = Switch { partition_segments: None, settings: None, ..whole.clone() };
            vec![vec![Switch { is_strong: None, ..whole }], vec![consistency]]
        }
    }
}

/// Returns whether a response says that the last switch of its request was not made.
fn is_refusal(response: &Response) -> bool {
    let Some(Err(error)) = response else { return false };
    !matches!(
        error,
        SchemaError::Incomplete | SchemaError::Unfinished(_) | SchemaError::Apply(ApplyError::OutcomeUnknown { .. })
    )
}

/// Checks that `switch` is applied if its response says so and only if it `may_be_applied`, and that the members have saved
/// its settings exactly if it has changed the layout `before`.
fn check_outcome(
    simulation: &mut Simulation,
    switch: &Switch,
    before: &Layout,
    response: &Response,
    may_be_applied: bool,
) {
    let world = &mut simulation.world;
    let is_applied = switch.is_in(&world.nodes.newest_layout());
    if (*response == Some(Ok(())) && !is_applied) || (is_applied && !may_be_applied) {
        world.cx.fail(Property::AccurateErrors, format!("the response {response:?} to {switch:?} is wrong"));
    }
    match response {
        None if is_applied => world.cx.count("schema: completed without its request"),
        Some(Err(SchemaError::NotEmpty(_))) => world.cx.count("schema: refused because of a key"),
        _ => {}
    }
    let has_changed = is_applied && !switch.is_in(before);
    // A node that has lost its disk since gets the settings from its peers, at a later time.
    let may_lack_settings = world.clients.oracle().lost_any_disk();
    for node in world.nodes.iter() {
        let is_member = node.metadata.layouts().versions().iter().all(|layout| layout.node(node.id()).is_some());
        let saved = node.metadata.policies().get(&namespace_entry_name(&switch.prefix));
        let has_settings = saved.map(|saved| PolicyEdit::Set(saved.into())) == switch.settings;
        if is_member && has_settings != has_changed && (has_settings || !may_lack_settings) {
            let detail = format!("node {} has the settings {saved:?} after {switch:?}", node.index());
            world.cx.fail(Property::Convergence, detail);
        }
    }
}

/// Puts a new key with the weakest quorum, and with its placement in `layout`, like a gateway that lags behind.
fn start_put(simulation: &mut Simulation, layout: &Layout) -> RacingPut {
    let name = format!("{FIRST_GROUP}racing-{}", simulation.now().0);
    let key = layout.place(Key::new(name.clone()).expect("the key is short"));
    let result = spawn(simulation, async move |cluster| {
        let options = Options { w: Quorum::Count(1), ..Options::default() };
        cluster.connect_to_any()?.write(&key, Some("racing".into()), Some(DotSet::EMPTY), options).await
    });
    (name, result)
}

/// Checks that no change has hidden an acknowledged put. Returns whether another put may still take effect.
fn check_puts(simulation: &mut Simulation, puts: Vec<RacingPut>) -> Option<bool> {
    let mut is_in_doubt = false;
    for (name, result) in puts {
        wait_for(simulation, "racing with a change", CHECK_INTERVAL, |_| result.borrow().is_some())?;
        if let Err(error) = result.take()? {
            is_in_doubt |= matches!(error, ListingError::Failed(failure) if !failure.nothing_written());
            continue;
        }
        simulation.world.cx.count("schema: racing put acknowledged");
        let state = run_script(simulation, "reading a racing put", async move |cluster| {
            let options = Options { r: Quorum::All, ..Options::default() };
            Ok(cluster.until_success(async |node| node.get(&node.key(name.as_bytes()), options).await).await)
        })?;
        if state.versions.is_empty() && !simulation.world.clients.oracle().lost_any_disk() {
            simulation.world.cx.fail(Property::Durability, "a change of the schema hides an acknowledged put".into());
        }
    }
    Some(is_in_doubt)
}

fn empty_table(simulation: &mut Simulation) -> Option<()> {
    run_writes(simulation, "emptying the table", async |cluster| {
        delete(&cluster, &cluster.until_success(list_everywhere).await).await;
    })
}

async fn delete(cluster: &ClusterIo, keys: &[Key]) {
    for key in keys {
        cluster.until_success(async |node| overwrite(&node, key, None).await).await;
    }
}

async fn list_everywhere(node: NodeIo) -> Result<Vec<Key>, ListingError> {
    let query = KeyQuery { prefix: TABLE_PREFIX.into(), ..KeyQuery::default() };
    let options = Options { r: Quorum::All, ..Options::default() };
    let mut pager = Pager::new(query, ListDetail::Summary, ListingMode::Committed, options);
    let mut keys = Vec::new();
    loop {
        let page = pager.next_page(&node.page(), LEFTOVERS).await?;
        keys.extend(page.items.into_iter().map(|item| item.key));
        if page.next.is_none() {
            return Ok(keys);
        }
    }
}
