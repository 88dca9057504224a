//! Nodes whose wall clocks are wrong.

use crate::live::clock::WrongClock;
use crate::live::faults::FaultKind;
use crate::live::stage::Stage;
use tokio::time::sleep;

/// All clocks are wrong from the beginning, each in another way. One node comes back with another clock than the one by which it
/// wrote its files.
pub(super) async fn clocks(stage: &mut Stage) -> Result<(), String> {
    announce_clocks(stage);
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

/// Enters into the report what the nodes were started with.
pub(super) fn announce_clocks(stage: &mut Stage) {
    let all: Vec<usize> = (0..stage.cluster.nodes.len()).collect();
    let names = stage.names(&all);
    let at_ms = stage.tell("no node's clock is right");
    stage.report.faults.begin(FaultKind::WrongClock, at_ms, names);
}
