//! Scenarios with clients of strong keys, which run beside the usual load on eventual keys.

use crate::live::faults::{admin, network, process};
use crate::live::harness::transactions::wait_for_cleanup;
use crate::live::harness::{Fraction, Harness};
use crate::live::workload::strong::{STRONG_PREFIX, StrongClients, StrongReport, StrongWorkload};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Range of a fault's duration, which spans the failure detection time and the lease of a transaction. A fault also
/// lasts at most a third of `--cut`.
const FAULT_MS: (u64, u64) = (700, 6_000);

/// Time for which the clients run on a healthy cluster before each fault.
const CALM: Duration = Duration::from_millis(300);

/// On a slow machine the faults continue for up to this much longer, until the clients have made enough progress.
const MAX_EXTENSION: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    Pause,
    Partition,
    KillMajority,
    KillAll,
}

/// Runs `workload` under faults, writes its history to the file `history`, and checks it.
pub(super) async fn strong(harness: &mut Harness, workload: StrongWorkload, history: &Path) -> Result<(), String> {
    with_faults(harness, workload, history, inject_faults).await
}

/// Like [`strong`], with other faults. `faults` returns the run time at which the last one ended.
pub(super) async fn with_faults(
    harness: &mut Harness,
    workload: StrongWorkload,
    history: &Path,
    faults: impl AsyncFnOnce(&mut Harness, &StrongClients) -> Result<u64, String>,
) -> Result<(), String> {
    admin::make_strong(harness, STRONG_PREFIX).await?;
    let mut clients = StrongClients::start(workload, harness.cluster.client()?, Duration::ZERO, harness.random.fork());
    let finished = run_and_read_back(harness, &mut clients, faults).await;
    clients.save(history)?;
    let (healed_ms, live_keys) = finished?;
    let (report, violations) = clients.check();
    harness.log_event(&format!("checked {} groups of strong keys, {} violations", report.groups, violations.len()));
    harness.report.strong = Some(StrongReport { live_keys, ..report });
    harness.report.violations.extend(violations);
    harness.finish_and_verify(healed_ms).await
}

/// Returns the run time at which the last fault ended, and the number of strong keys that have a value.
async fn run_and_read_back(
    harness: &mut Harness,
    clients: &mut StrongClients,
    faults: impl AsyncFnOnce(&mut Harness, &StrongClients) -> Result<u64, String>,
) -> Result<(u64, u64), String> {
    harness.start_load(Fraction::WHOLE);
    let healed_ms = faults(harness, clients).await?;
    sleep(CALM).await;
    clients.stop().await?;
    // The final audits would release abandoned locks, so the nodes must do that on their own first.
    wait_for_cleanup(harness).await?;
    let live_keys = clients.read_back().await.map_err(|why| harness.fail_cluster(why))?;
    Ok((healed_ms, live_keys))
}

/// Each round has a kill, a pause and a partition in random order, and every second round also kills a majority or all
/// of the nodes. If there are more nodes than replicas, the last node leaves or rejoins the layout in each round.
async fn inject_faults(harness: &mut Harness, clients: &StrongClients) -> Result<u64, String> {
    let nodes = harness.cluster.nodes.len();
    let spare = (nodes > harness.cluster.replicas).then(|| harness.names(&[nodes - 1]).join(""));
    let begun = Instant::now();
    let mut healed_ms = 0;
    let mut round = 0;
    let shortest = harness.duration();
    let longest = harness.duration() + MAX_EXTENSION;
    while begun.elapsed() < shortest || (begun.elapsed() < longest && !clients.is_conclusive()) {
        let mut faults = vec![Fault::Kill, Fault::Pause, Fault::Partition];
        let is_odd = round % 2 == 1;
        let mass_kill = harness.random.pick(&[Fault::KillMajority, Fault::KillAll]).copied();
        if is_odd {
            faults.extend(mass_kill);
        }
        harness.random.shuffle(&mut faults);
        let mut version = None;
        for fault in faults {
            sleep(CALM).await;
            if let Some(name) = spare.as_ref()
                && version.is_none()
            {
                version = Some(admin::apply(harness, 0, &[if is_odd { "join" } else { "leave" }, name]).await?);
            }
            healed_ms = inject_and_heal(harness, fault).await?;
        }
        if let Some(version) = version {
            admin::wait_for_layout(harness, version).await?;
        }
        round += 1;
    }
    Ok(healed_ms)
}

/// Injects and heals a fault and waits until all nodes are ready. Returns the run time at which the fault ended.
async fn inject_and_heal(harness: &mut Harness, fault: Fault) -> Result<u64, String> {
    let minority = harness.minority();
    let all = 0..harness.cluster.nodes.len();
    let victims: Vec<usize> = match fault {
        Fault::Kill | Fault::Pause => vec![harness.any_node()],
        Fault::Partition => minority,
        Fault::KillMajority => all.filter(|node| !minority.contains(node)).collect(),
        Fault::KillAll => all.collect(),
    };
    match fault {
        Fault::Kill | Fault::KillMajority | Fault::KillAll => process::kill(harness, &victims)?,
        Fault::Pause => process::pause(harness, victims[0])?,
        Fault::Partition => network::cut_off(harness, &victims)?,
    }
    if harness.load.tracker.up().is_empty() {
        // The clients of eventual keys give up if no node is up. Let them retry instead.
        harness.load.tracker.mark_ready(0);
    }
    let longest_ms = (harness.fault_duration().as_millis() as u64 / 3).clamp(FAULT_MS.0, FAULT_MS.1);
    sleep(Duration::from_millis(harness.random.between(FAULT_MS.0, longest_ms))).await;
    let healed_ms = match fault {
        Fault::Kill | Fault::KillMajority | Fault::KillAll => process::restart(harness, &victims)?,
        Fault::Pause => process::resume(harness, victims[0])?,
        Fault::Partition => network::heal(harness)?,
    };
    harness.wait_until_ready().await?;
    Ok(healed_ms)
}
