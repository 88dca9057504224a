//! Nodes whose wall clocks are wrong.

use crate::live::clock::WrongClock;
use crate::live::stage::Stage;
use tokio::time::sleep;

/// All clocks are wrong from the beginning, each in another way. One node comes back with another clock than the one by which it
/// wrote its files.
pub(super) async fn clocks(stage: &mut Stage) -> Result<(), String> {
    stage.begin().await;
    sleep(stage.cut_length() / 2).await;
    let victim = stage.any_node();
    stage.kill(&[victim])?;
    let clock = *stage.random.pick(&WrongClock::ALL).ok_or("there are no clocks")?;
    stage.cluster.nodes[victim].set_clock(clock);
    stage.tell(&format!("its clock is now {clock:?}"));
    sleep(stage.cut_length() / 2).await;
    let restarted_ms = stage.restart(&[victim])?;
    stage.settle(restarted_ms).await
}
