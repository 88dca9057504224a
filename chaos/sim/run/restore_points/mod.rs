//! Checks the restore points of a continuous backup.

mod backup;
mod records;

use super::report::Report;
use super::script::run_script;
use super::simulation::{STARTUP_TIME, Simulation};
use super::{ranges, scaling};
use crate::config::{RunConfig, StrongWorkload};
use crate::engine::Verbosity;
use crate::machine::DunlinMachine;
use backup::BackupWorkload;
use dunlin_model::base::Random;
use std::time::Duration;

const HEALTHY_PARTITIONS: u32 = 8;
const HEALTHY_RESTORE_POINTS: usize = 3;

/// The duration of the faults.
const FAULT_TIME: Duration = Duration::from_secs(30);

/// Runs one seed of a continuous backup beside writers. Multiples of four have a healthy cluster with the default
/// settings. The other seeds have faults, layout changes and crashes of the backup.
pub fn restore_points(seed: u64, verbosity: Verbosity) -> Report {
    let mut random = Random::from_seed(seed);
    let is_healthy = seed.is_multiple_of(4);
    let config =
        if is_healthy { scaling::config(&mut random, 3, HEALTHY_PARTITIONS) } else { ranges::config(&mut random) };
    let strong = Some(StrongWorkload { keys: 0, clients: 0, operations: 0, transactions: 0.0 });
    let config = RunConfig { strong, watchers: 0, partition_keys: false, ..config };
    let mut simulation = Simulation::new(config, random, &DunlinMachine::build, verbosity);
    simulation.start_nodes();
    simulation.finish_strong_namespace();
    if is_healthy {
        simulation.run_for(STARTUP_TIME);
        run_script(&mut simulation, "without faults", async |cluster| {
            BackupWorkload::default().run_healthy(&cluster, HEALTHY_RESTORE_POINTS).await
        });
    } else {
        run_with_faults(&mut simulation);
    }
    simulation.into_report(seed, format!("--restore-points --seed {seed}"))
}

/// Returns `None` if the run has failed.
fn run_with_faults(simulation: &mut Simulation) -> Option<()> {
    simulation.start_activity();
    let workload = run_script(simulation, "under faults", async |cluster| {
        let workload = BackupWorkload::default();
        workload.run_with_crashes(&cluster, FAULT_TIME).await?;
        Ok(workload)
    })?;
    simulation.heal();
    run_script(simulation, "after the faults", async move |cluster| workload.follow_with_restarts(&cluster, 1).await)
}
