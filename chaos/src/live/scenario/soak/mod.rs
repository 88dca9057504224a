//! The scenario that uses all features at once, during faults and administration.
//!
//! A run consists of rounds. Each starts new clients, performs one action with faults, checks all data, and deletes the
//! keys of its clients. So neither the histories nor the data grow, and growing resource usage indicates a leak.

mod actions;
mod application;
mod backup;
mod continuous_backup;
mod deployment;
mod documents;
mod polling;
mod resources;
mod round;

use crate::live::checkers::convergence::wait_for_convergence;
use crate::live::cluster::haproxy::Haproxy;
use crate::live::cluster::run_error::RunError;
use crate::live::config::options::Options;
use crate::live::harness::{Fraction, Harness};
use crate::live::workload::watchers::Watchers;
use actions::Action;
use continuous_backup::ContinuousBackup;
use deployment::Deployment;
use dunlin_host::settings::Sources;
use resources::Resources;
use round::Round;
use std::time::{Duration, Instant};

const DEFAULT_RATE: u64 = 20;
const MAX_CONNECTIONS: u64 = 4;

/// The number of records. Only half of them are rewritten, because a rewrite would hide a loss.
const RECORDS: usize = 100;

/// Returns the options for a paced load of generated records. Skips the run without HAProxy.
pub(super) fn adjust(options: &Options) -> Result<Options, RunError> {
    Haproxy::find().map_err(RunError::Skipped)?;
    let mut adjusted = options.clone();
    adjusted.duration.get_or_insert(options.fault_duration());
    adjusted.rate.get_or_insert(DEFAULT_RATE);
    adjusted.connections = options.connections.min(MAX_CONNECTIONS);
    // Each round has its own register clients.
    adjusted.register_clients = 0;
    adjusted.records = None;
    adjusted.input = None;
    Ok(adjusted)
}

/// Performs every action at least once, and continues until `--duration` has passed or a check has failed.
pub(super) async fn soak(harness: &mut Harness, options: &Options) -> Result<(), String> {
    run_rounds(harness, options).await.map_err(|why| harness.fail_cluster(why))
}

async fn run_rounds(harness: &mut Harness, options: &Options) -> Result<(), String> {
    let begun = Instant::now();
    let interval = Duration::from_secs(1) / options.rate.unwrap_or(DEFAULT_RATE) as u32;
    let deployment = Deployment::set_up(harness).await?;
    let backup = ContinuousBackup::start(harness)?;
    let watchers = Watchers::start(deployment.client(), harness.cluster.nodes.len()).await?;
    write_records(harness).await;
    let mut resources = Resources::new(harness.cluster.nodes.len(), options);
    let mut schedule = Action::ALL;
    let mut number = 0;
    while number < schedule.len() || begun.elapsed() < harness.duration() {
        let position = number % schedule.len();
        if position == 0 {
            harness.random.shuffle(&mut schedule);
        }
        number += 1;
        let action = schedule[position];
        harness.log_event(&format!("round {number}: {action:?}"));
        Round::start(harness, &deployment, number, interval).await?.run(harness, action, &backup).await?;
        harness.log_event(&watchers.compare().await?);
        resources.check(harness).await?;
    }
    backup.stop().await?;
    watchers.delete_keys().await?;
    deployment.delete_permanent_keys().await?;
    if options.shipped_settings {
        let defaults = Sources::default().read().map_err(|error| error.to_string())?;
        harness.log_event("waiting for the grace period of deleted chunks");
        tokio::time::sleep(defaults.storage.chunk_grace).await;
    }
    wait_for_purge(harness).await?;
    harness.end_rounds().await
}

/// Waits until the nodes store only the records. They keep a deleted counter for at least ten seconds.
async fn wait_for_purge(harness: &Harness) -> Result<(), String> {
    let names = Vec::from_iter(harness.cluster.nodes.iter().map(|node| node.name.clone()));
    polling::eventually(async || {
        let keys = wait_for_convergence(harness.probe(), &names).await?.keys;
        if keys == RECORDS as u64 { Ok(()) } else { Err(format!("the cluster holds {keys} keys; expected {RECORDS}")) }
    })
    .await
}

async fn write_records(harness: &mut Harness) {
    harness.load.set_gate(RECORDS);
    harness.start_load(Fraction::WHOLE);
    harness.load.end_at(None);
    harness.load.wait_until_settled(RECORDS).await;
    harness.load.halt();
    harness.join_clients().await;
    harness.load.repeat_first(RECORDS / 2);
}
