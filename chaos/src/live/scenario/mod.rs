//! The steps of each scenario: which faults it injects, and when.
//!
//! Every scenario heals its faults and ends by reading back all data. The names and descriptions are in [`Scenario`].

mod clients;
mod counters;
mod disk_reserve;
mod disks;
mod everything;
mod hostile_user;
mod layouts;
mod links;
mod overload;
mod processes;
mod sites;
mod soak;
mod strong;
mod syscalls;
mod upgrade;
mod watch;

use crate::live::cluster::run_error::RunError;
use crate::live::config::options::Options;
use crate::live::config::scenario::Scenario;
use crate::live::faults::sync_injector::{SyncFault, SyncInjector};
use crate::live::harness::Harness;
use crate::live::report::summary::Report;
use crate::live::workload::strong::StrongWorkload;
use dunlin_host::process::open_files::OpenFiles;
use std::time::Duration;

/// File descriptors that the harness needs in addition to the connections of its clients.
const OTHER_FILES: u64 = 256;

/// Runs a scenario. Violated guarantees are listed in the report; an error means that the harness itself failed.
pub(crate) async fn run(scenario: Scenario, options: &Options) -> Result<Report, RunError> {
    let options = &match scenario {
        Scenario::DiskReserve => return disk_reserve::run(options).await,
        Scenario::Syscalls => return syscalls::run(options).await,
        Scenario::Upgrade => upgrade::adjust(options)?,
        Scenario::Counters => counters::adjust(options),
        Scenario::Soak => soak::adjust(options)?,
        _ => options.clone(),
    };
    // Each client may keep a connection to every node. A failure to open one would count against the cluster.
    let files = (options.connections + options.register_clients) * options.nodes + OTHER_FILES;
    if let Some(limit) = OpenFiles::current().soft.filter(|limit| *limit < files) {
        return Err(RunError::Skipped(format!("the run needs {files} open files, but `ulimit -Hn` allows {limit}")));
    }
    let mut harness = Harness::start(scenario, options).await?;
    if scenario.tampers_with_syncs() {
        // Check that strace can attach before the load starts.
        let harmless = SyncFault::Delay(Duration::from_micros(1));
        let trial = SyncInjector::attach(harness.cluster.nodes[0].pid()?, harmless).await;
        trial.map_err(RunError::Skipped)?.detach().await?;
    }
    if let Err(why) = play(scenario, options, &mut harness).await {
        harness.abort(why).await?;
    }
    Ok(harness.close())
}

async fn play(scenario: Scenario, options: &Options, harness: &mut Harness) -> Result<(), String> {
    let history = options.strong_history.clone().unwrap_or_else(|| harness.cluster.directory().join("strong.ndjson"));
    match scenario {
        Scenario::KillOne => processes::kill_one(harness).await,
        Scenario::Outage => processes::outage(harness).await,
        Scenario::KillMinority => processes::kill_minority(harness).await,
        Scenario::KillMajority => processes::kill_majority(harness).await,
        Scenario::KillAll => processes::kill_all(harness).await,
        Scenario::Pause => processes::pause(harness).await,
        Scenario::SlowCpu => processes::slow_cpu(harness).await,
        Scenario::LongAbsence => processes::long_absence(harness).await,
        Scenario::Clocks => processes::clocks(harness).await,
        Scenario::RollingRestart => processes::rolling_restart(harness).await,
        Scenario::Upgrade => {
            let faults = async |harness: &mut Harness, _: &_| upgrade::upgrade(harness, options).await;
            strong::with_faults(harness, StrongWorkload::Bank, &history, faults).await
        }
        Scenario::Hints => processes::hints(harness).await,
        Scenario::Partition => links::partition(harness).await,
        Scenario::OneWay => links::one_way(harness).await,
        Scenario::Flapping => links::flapping(harness).await,
        Scenario::Bridge => links::bridge(harness).await,
        Scenario::Ring => links::ring(harness).await,
        Scenario::SlowLink => links::slow_link(harness).await,
        Scenario::Clogged => links::clogged(harness).await,
        Scenario::Lossy => links::lossy(harness).await,
        Scenario::BadNetwork => links::bad_network(harness).await,
        Scenario::ThreeSites => sites::three_sites(harness).await,
        Scenario::TwoSites => sites::two_sites(harness).await,
        Scenario::Rot => disks::rot(harness).await,
        Scenario::Truncation => disks::truncation(harness).await,
        Scenario::SlowDisk => disks::slow_disk(harness).await,
        Scenario::SyncError => disks::sync_error(harness).await,
        Scenario::Wipe => disks::wipe(harness).await,
        Scenario::DiskFull => disks::disk_full(harness).await,
        Scenario::LayoutChanges => layouts::layout_changes(harness).await,
        Scenario::LayoutFaults => layouts::layout_faults(harness).await,
        Scenario::TwoOperators => layouts::two_operators(harness).await,
        Scenario::Watch => watch::watch(harness).await,
        Scenario::Counters => counters::counters(harness).await,
        Scenario::Overload => overload::overload(harness).await,
        Scenario::HostileUser => hostile_user::hostile_user(harness).await,
        Scenario::HotKey => clients::hot_key(harness).await,
        Scenario::IdleConnections => clients::idle_connections(harness).await,
        Scenario::Register => strong::strong(harness, StrongWorkload::Register, &history).await,
        Scenario::Bank => strong::strong(harness, StrongWorkload::Bank, &history).await,
        Scenario::Soak => soak::soak(harness, options).await,
        Scenario::Everything => everything::everything(harness).await,
        Scenario::DiskReserve | Scenario::Syscalls => unreachable!("single-node scenarios start their own nodes"),
    }
}
