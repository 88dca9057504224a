//! Nodes whose wall clocks are wrong.

use crate::live::clock::WrongClock;
use crate::live::stage::Harness;
use tokio::time::sleep;

/// All clocks are wrong from the beginning, each in another way. One node comes back with another clock than the one by which it
/// wrote its files.
pub(super) async fn clocks(stage: &mut Harness) -> Result<(), String> {
    stage.run_baseline().await;
    sleep(stage.fault_duration() / 2).await;
    let victim = stage.any_node();
    stage.kill(&[victim])?;
    let clock = *stage.random.pick(&WrongClock::ALL).ok_or("there are no clocks")?;
    stage.cluster.nodes[victim].set_clock(clock);
    stage.log_event(&format!("its clock is now {clock:?}"));
    sleep(stage.fault_duration() / 2).await;
    let restarted_ms = stage.restart(&[victim])?;
    stage.finish_and_verify(restarted_ms).await
}
