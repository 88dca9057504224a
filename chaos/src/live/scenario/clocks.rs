//! Nodes whose wall clocks are wrong.

use crate::live::cluster::clock::WrongClock;
use crate::live::faults::process;
use crate::live::harness::Harness;
use tokio::time::sleep;

/// All clocks are wrong from the beginning, each in another way. One node comes back with another clock than the one by which it
/// wrote its files.
pub(super) async fn clocks(harness: &mut Harness) -> Result<(), String> {
    harness.run_baseline().await;
    sleep(harness.fault_duration() / 2).await;
    let victim = harness.any_node();
    process::kill(harness, &[victim])?;
    let clock = *harness.random.pick(&WrongClock::ALL).ok_or("there are no clocks")?;
    harness.cluster.nodes[victim].set_clock(clock);
    harness.log_event(&format!("its clock is now {clock:?}"));
    sleep(harness.fault_duration() / 2).await;
    let restarted_ms = process::restart(harness, &[victim])?;
    harness.finish_and_verify(restarted_ms).await
}
