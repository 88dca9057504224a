//! Checks the history of a strong namespace against the outcomes that its writers have seen.

mod check;
mod clients;

use super::report::Report;
use super::script::{run_script, wait_for};
use super::simulation::{CHECK_INTERVAL, STARTUP_TIME, Simulation};
use super::{ranges, scaling};
use crate::config::{Fault, RunConfig, StrongWorkload};
use crate::engine::Verbosity;
use crate::machine::DunlinMachine;
use crate::workload::STRONG_PREFIX;
use clients::HistoryWorkload;
use dunlin_core::control::{ControlInput, PolicyInput};
use dunlin_model::base::{KeyPrefix, Random};
use dunlin_model::policy::{PolicyEdit, namespace_entry_name};
use std::rc::Rc;

const HEALTHY_PARTITIONS: u32 = 8;

/// Runs one seed of writers and a reader. Multiples of four have a healthy cluster with the default settings. The other
/// seeds have faults and layout changes.
pub fn history(seed: u64, verbosity: Verbosity) -> Report {
    let mut random = Random::from_seed(seed);
    let is_healthy = seed.is_multiple_of(4);
    let mut config =
        if is_healthy { scaling::config(&mut random, 3, HEALTHY_PARTITIONS) } else { ranges::config(&mut random) };
    if !is_healthy && config.replicas >= 3 && random.chance(0.5) {
        config.faults.insert(Fault::DiskLoss);
    }
    let strong = Some(StrongWorkload { keys: 0, clients: 0, operations: 0, transactions: 0.0 });
    let config = RunConfig { strong, watchers: 0, partition_keys: is_healthy || random.chance(0.7), ..config };
    let mut simulation = Simulation::new(config, random, &DunlinMachine::build, verbosity);
    simulation.start_nodes();
    simulation.finish_strong_namespace();
    simulation.run_for(STARTUP_TIME);
    if turn_on_history(&mut simulation).is_some() {
        if !is_healthy {
            simulation.start_activity();
        }
        run_clients(&mut simulation);
    }
    simulation.into_report(seed, format!("--history --seed {seed}"))
}

/// Like the admin API, waits until all nodes have saved the setting.
fn turn_on_history(simulation: &mut Simulation) -> Option<()> {
    let name = namespace_entry_name(&KeyPrefix::new(STRONG_PREFIX));
    let edits = vec![(name.clone(), PolicyEdit::Set(r#"{"history_ms": 86400000}"#.into()))];
    let request = simulation.world.next_admin_request();
    simulation.world.send_control(0, ControlInput::Policies(PolicyInput::Write { request, edits }));
    wait_for(simulation, "turning on the history", CHECK_INTERVAL, |simulation| {
        simulation.world.nodes.iter().all(|node| node.metadata.policies().get(&name).is_some())
    })?;
    simulation.run_for(CHECK_INTERVAL);
    Some(())
}

/// Returns `None` if the run has failed.
fn run_clients(simulation: &mut Simulation) -> Option<()> {
    let workload = Rc::new(HistoryWorkload::default());
    let writing = Rc::clone(&workload);
    run_script(simulation, "writing", async move |cluster| writing.write_and_follow(&cluster).await)?;
    simulation.heal();
    simulation.converge();
    run_script(simulation, "after the writes", async move |cluster| workload.check_all(&cluster).await)
}
