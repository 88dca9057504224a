//! Makes a table strong while it has keys, and while clients read and patch it (adoption rule).

use super::patches::{append, check, create};
use super::schema_requests::{Step, repeat, send};
use super::stages::config;
use crate::checkers::{Property, Violation};
use crate::config::{RunConfig, pick};
use crate::engine::{Counters, Verbosity};
use crate::machine::DunlinMachine;
use crate::run::script::{run_script, wait_for};
use crate::run::simulation::{CHECK_INTERVAL, STARTUP_TIME, Simulation};
use crate::workload::{ClusterIo, NodeIo, TABLE_PREFIX};
use bytes::Bytes;
use dunlin_core::listing::ListingError;
use dunlin_core::replication::{KeyView, Options, Outcome, Quorum};
use dunlin_core::schema::Switch;
use dunlin_model::base::{Key, KeyPrefix, Random, WallTime};
use dunlin_model::policy::Namespace;
use futures_util::FutureExt;
use futures_util::future::{join, join_all};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

const KEYS: usize = 12;
const PATCHES: usize = 48;
const PATCH_INTERVAL: Duration = Duration::from_millis(100);

/// The last write of a key before the conversion. It has `w=1`, so that the replicas may differ.
#[derive(Debug, Clone, Copy)]
enum LastWrite {
    Overwrite,
    Delete,
    Sibling,
}

/// What the clients have seen during the conversion: the outcomes of the patches, and the number of failed reads.
type Observed = Rc<RefCell<Option<(Vec<Outcome>, usize)>>>;

impl LastWrite {
    fn of(number: usize) -> LastWrite {
        [LastWrite::Overwrite, LastWrite::Delete, LastWrite::Sibling][number % 3]
    }

    fn values(self) -> BTreeSet<Bytes> {
        match self {
            LastWrite::Overwrite => ["new".into()].into(),
            LastWrite::Delete => [].into(),
            LastWrite::Sibling => ["old".into(), "new".into()].into(),
        }
    }
}

/// Runs one seed. Returns the counters of the run, or its violations.
pub fn conversion(seed: u64) -> Result<Counters, Vec<Violation>> {
    let mut random = Random::from_seed(seed);
    let config = RunConfig { watchers: 0, ..config(&mut random) };
    let mut simulation = Simulation::new(config, random, &DunlinMachine::build, Verbosity::Quiet);
    if run_stages(&mut simulation).is_some() {
        simulation.run_liveness_phase();
    }
    if simulation.has_failed() {
        return Err(simulation.world.cx.violations().to_vec());
    }
    Ok(simulation.into_report(seed, String::new()).counters)
}

fn run_stages(simulation: &mut Simulation) -> Option<()> {
    simulation.start_nodes();
    simulation.run_for(STARTUP_TIME);
    let (patched, contexts) = run_script(simulation, "filling", async |cluster| {
        let mut contexts = Vec::new();
        for number in 0..KEYS {
            let all = Options { w: Quorum::All, r: Quorum::All, ..Options::default() };
            let key = key(number);
            cluster.until_success(async |node| node.write(&key, Some("old".into()), None, all).await).await;
            contexts.push(cluster.until_success(async |node| node.get(&key, all).await).await.context);
        }
        Ok((create(&cluster, &format!("{TABLE_PREFIX}patched"), "[]").await, contexts))
    })?;
    let has_faults = simulation.world.cx.random().chance(0.7);
    if has_faults {
        simulation.start_activity();
    } else {
        simulation.heal();
    }
    run_script(simulation, "writing with w=1", async move |cluster| {
        for (number, context) in contexts.into_iter().enumerate() {
            let (value, seen) = match LastWrite::of(number) {
                LastWrite::Overwrite => (Some(Bytes::from("new")), context),
                LastWrite::Delete => (None, context),
                LastWrite::Sibling => (Some("new".into()), Default::default()),
            };
            let one = Options { w: Quorum::Count(1), r: Quorum::Count(1), ..Options::default() };
            cluster
                .until_success(async |node| node.write(&key(number), value.clone(), Some(seen.clone()), one).await)
                .await;
        }
        Ok(())
    })?;
    let is_converted = Rc::new(Cell::new(false));
    let observed = start_clients(simulation, patched.clone(), Rc::clone(&is_converted));
    let crashes = [None, Some(Step::CatchingUp), Some(Step::Freezing), Some(Step::Frozen)];
    let crash = pick(simulation.world.cx.random(), &crashes).filter(|_| has_faults);
    convert(simulation, crash)?;
    is_converted.set(true);
    wait_for(simulation, "patching", CHECK_INTERVAL, |_| observed.borrow().is_some())?;
    let (outcomes, failed_reads) = observed.take()?;
    if failed_reads > 0 && !has_faults {
        simulation.world.cx.fail(Property::Availability, format!("{failed_reads} reads failed without a fault"));
    }
    expect_values(simulation, |number| LastWrite::of(number).values())?;
    run_script(simulation, "deleting", async |cluster| {
        for number in 0..KEYS {
            cluster.until_success(async |node| node.write(&key(number), None, None, Options::default()).await).await;
        }
        Ok(())
    })?;
    expect_values(simulation, |_| BTreeSet::new())?;
    simulation.heal();
    simulation.converge();
    expect_values(simulation, |_| BTreeSet::new())?;
    check(simulation, patched, &outcomes)
}

fn key(number: usize) -> Key {
    Key::new(format!("{TABLE_PREFIX}{number}")).expect("the key is short")
}

/// Patches `key` for a while, and reads it until the table `is_converted`.
fn start_clients(simulation: &mut Simulation, key: Key, is_converted: Rc<Cell<bool>>) -> Observed {
    let observed = Observed::default();
    let sender = Rc::clone(&observed);
    let clients = async move |cluster: ClusterIo| {
        let patches = join_all((0..PATCHES).map(|client| append(&cluster, &key, client, PATCH_INTERVAL)));
        let reads = async {
            let mut failures = 0;
            while !is_converted.get() {
                failures += usize::from(shown(cluster.connect_to_any(), &key).await.is_err());
                cluster.sleep(PATCH_INTERVAL / 10).await;
            }
            failures
        };
        let result = join(patches, reads).await;
        *sender.borrow_mut() = Some(result);
    };
    let world = &mut simulation.world;
    world
        .clients
        .start_script(&mut world.cx, &world.nodes, |cluster| async move { clients(cluster).await }.boxed_local());
    observed
}

/// Makes the table strong. Only the first attempt has the `crash`.
fn convert(simulation: &mut Simulation, mut crash: Option<Step>) -> Option<()> {
    let requests = [vec![Switch { prefix: KeyPrefix::new(TABLE_PREFIX), is_strong: Some(true), ..Switch::default() }]];
    repeat(simulation, |simulation, _| Some(send(simulation, &requests, crash.take(), |_, _| {})? == [Some(Ok(()))]))
}

async fn shown(node: Result<NodeIo, ListingError>, key: &Key) -> Result<BTreeSet<Bytes>, ListingError> {
    let view = KeyView::new(node?.get(key, Options::default()).await?, WallTime(0), &Namespace::default());
    Ok(view.shown().map(|sibling| sibling.content.value.clone()).collect())
}

fn expect_values(simulation: &mut Simulation, expected: impl Fn(usize) -> BTreeSet<Bytes>) -> Option<()> {
    let found = run_script(simulation, "reading", async |cluster| {
        let read = async |number| cluster.until_success(async |node| shown(Ok(node), &key(number)).await).await;
        Ok(join_all((0..KEYS).map(read)).await)
    })?;
    for (number, values) in found.into_iter().enumerate().filter(|(number, values)| *values != expected(*number)) {
        let detail = format!("key {number} has {values:?} instead of {:?}", expected(number));
        simulation.world.cx.fail(Property::Durability, detail);
    }
    Some(())
}
