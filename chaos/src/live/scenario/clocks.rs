//! The scenario with faulty wall clocks.

use crate::live::cluster::clock::WrongClock;
use crate::live::faults::process;
use crate::live::harness::Harness;
use tokio::time::sleep;

/// Every node starts with a clock fault. One node is killed and restarted with a newly drawn clock fault, so its clock
/// may disagree with the timestamps in its files.
pub(super) async fn clocks(harness: &mut Harness) -> Result<(), String> {
    harness.run_baseline().await;
    sleep(harness.fault_duration() / 2).await;
    let victim = harness.any_node();
    process::kill(harness, &[victim])?;
    let clock = *harness.random.pick(&WrongClock::ALL).ok_or("no clock faults are defined")?;
    harness.cluster.nodes[victim].set_clock(clock);
    harness.log_event(&format!("the killed node's clock is now {clock:?}"));
    sleep(harness.fault_duration() / 2).await;
    let restarted_ms = process::restart(harness, &[victim])?;
    harness.finish_and_verify(restarted_ms).await
}
