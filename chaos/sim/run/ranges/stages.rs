//! Compares listings with a sorted map: under faults, in a converged cluster, beside constant writes, and with a stale
//! replica.

use super::switch::create_namespace;
use crate::config::{Fault, NetworkFaults, RunConfig, pick};
use crate::engine::Verbosity;
use crate::machine::DunlinMachine;
use crate::run::report::Report;
use crate::run::script::run_script;
use crate::run::simulation::{STARTUP_TIME, Simulation};
use crate::workload::{
    ClusterIo, FIRST_GROUP, JobError, Table, check_random_listing, resolve_unknown_puts, write_random_change,
};
use dunlin_core::replication::{Options, Sloppiness};
use dunlin_model::base::Random;
use futures_util::future::join;
use std::cell::Cell;
use std::time::Duration;

/// The number of listings in each stage, and of the changes before a stage that has no writer.
const LISTINGS: usize = 25;
const CHANGES: usize = 25;

/// Runs one seed of random listings and queries on an eventual or a strong table, with or without partition keys.
pub fn ranges(seed: u64, verbosity: Verbosity) -> Report {
    let mut random = Random::from_seed(seed);
    let config = config(&mut random);
    let mut simulation = Simulation::new(config, random, &DunlinMachine::build, verbosity);
    if run_stages(&mut simulation).is_some() {
        simulation.run_liveness_phase();
    }
    simulation.into_report(seed, format!("--ranges --seed {seed}"))
}

/// Draws a configuration whose faults lose no data and keep the order of siblings, so that the model has no exceptions.
pub(crate) fn config(random: &mut Random) -> RunConfig {
    use Fault::{ClockJump, Corruption, DiskLoss, SyncError};
    let (nodes, replicas) = pick(random, &[(1, 1), (3, 2), (3, 3), (3, 3), (4, 3), (4, 3), (5, 3), (5, 5)]);
    let faults = Fault::ALL.into_iter().filter(|fault| !matches!(fault, ClockJump | Corruption | DiskLoss | SyncError));
    let changes_layout = nodes > replicas && random.chance(0.4);
    RunConfig {
        partitions: pick(random, &[1, 4, 8]),
        keys: 0,
        clients: 0,
        operations: 0,
        expiring: 0.0,
        watchers: pick(random, &[0, 0, 0, 1, 2]),
        watched_prefixes: &[FIRST_GROUP],
        segment_bytes: pick(random, &[4 << 10, 8 << 10, 256 << 10]),
        flush_delay: Duration::from_millis(pick(random, &[1, 5, 20])),
        network: NetworkFaults {
            loss: pick(random, &[0.0, 0.01, 0.05]),
            duplication: pick(random, &[0.0, 0.02]),
            replay: pick(random, &[0.0, 0.02]),
            tail: pick(random, &[0.0, 0.01]),
            delay: Duration::from_millis(pick(random, &[1, 5, 20])),
        },
        faults: faults.filter(|_| random.chance(0.4)).collect(),
        fault_interval: Duration::from_secs(pick(random, &[1, 3, 5])),
        layout_changes: Some(if changes_layout { Duration::from_secs(10) } else { RunConfig::SCRIPTED }),
        ..RunConfig::scripted(random, nodes, replicas)
    }
}

/// Returns `None` if the run has failed.
fn run_stages(simulation: &mut Simulation) -> Option<()> {
    simulation.start_nodes();
    // A switch needs all nodes, so it can use up the time for faults.
    if simulation.world.cx.random().chance(0.4) {
        simulation.start_activity();
        create_namespace(simulation)?;
    } else {
        simulation.run_for(STARTUP_TIME);
        create_namespace(simulation)?;
        simulation.start_activity();
    }
    let table = Table::empty();
    run_stage(simulation, &table, "under faults", list_under_faults)?;
    simulation.heal();
    simulation.converge();
    run_stage(simulation, &table, "after the faults", async |cluster, table| {
        resolve_unknown_puts(cluster, table).await;
        write_then_list(cluster, table).await
    })?;
    run_stage(simulation, &table, "beside constant writes", list_beside_constant_writes)?;
    if simulation.world.cx.config().replicas >= 3 {
        let world = &mut simulation.world;
        let node = world.cx.random().below(world.nodes.len() as u64) as usize;
        world.transport.network().withhold(node, "replicate");
        world.transport.network().withhold(node, "pull response");
        run_stage(simulation, &table, "with a stale replica", write_then_list)?;
        simulation.heal();
    }
    simulation.converge();
    run_stage(simulation, &table, "with sloppy quorums", async |cluster, table| {
        list(cluster, table, Options { sloppiness: Sloppiness::Sloppy, ..Options::default() }).await
    })
}

fn run_stage(
    simulation: &mut Simulation,
    table: &Table,
    name: &str,
    stage: impl AsyncFnOnce(&ClusterIo, &Table) -> Result<(), JobError> + 'static,
) -> Option<()> {
    let table = table.clone();
    run_script(simulation, name, async move |cluster| stage(&cluster, &table).await)?;
    simulation.world.cx.count(&format!("ranges: listed {name}"));
    Some(())
}

async fn list(cluster: &ClusterIo, table: &Table, options: Options) -> Result<(), JobError> {
    for _ in 0..LISTINGS {
        check_random_listing(cluster, table, options).await?;
    }
    Ok(())
}

async fn write_then_list(cluster: &ClusterIo, table: &Table) -> Result<(), JobError> {
    for _ in 0..CHANGES {
        write_random_change(cluster, table).await;
    }
    list(cluster, table, Options::default()).await
}

/// This is the only stage in which listings may fail.
async fn list_under_faults(cluster: &ClusterIo, table: &Table) -> Result<(), JobError> {
    let is_writing = Cell::new(true);
    let writer = async {
        for _ in 0..3 * CHANGES {
            write_random_change(cluster, table).await;
            cluster.think().await;
        }
        is_writing.set(false);
    };
    let reader = async {
        while is_writing.get() {
            match check_random_listing(cluster, table, Options::default()).await {
                Err(JobError::Failed(_)) => cluster.count("listing: failed"),
                result => result?,
            }
            cluster.think().await;
        }
        Ok(())
    };
    join(reader, writer).await.0
}

async fn list_beside_constant_writes(cluster: &ClusterIo, table: &Table) -> Result<(), JobError> {
    let is_listing = Cell::new(true);
    let writer = async {
        while is_listing.get() {
            write_random_change(cluster, table).await;
        }
    };
    let reader = async {
        let result = list(cluster, table, Options::default()).await;
        is_listing.set(false);
        result
    };
    join(reader, writer).await.0
}
