//! The scenario that combines network faults, process faults, clock faults and layout changes.

use crate::live::faults::admin;
use crate::live::faults::combined::inject_and_heal;
use crate::live::harness::Harness;
use std::time::Instant;

/// Each round injects one network fault and one process fault, and ends with a healthy cluster. If there are more nodes
/// than replicas, the last node also leaves or rejoins the layout in each round.
pub(super) async fn everything(harness: &mut Harness) -> Result<(), String> {
    let nodes = harness.cluster.nodes.len();
    let spare = (nodes > harness.cluster.replicas).then(|| harness.names(&[nodes - 1]).join(""));
    harness.run_baseline().await;
    let begun = Instant::now();
    let mut healed_ms = 0;
    let mut is_gone = false;
    while begun.elapsed() < harness.fault_duration() || is_gone {
        let victim = harness.any_node();
        let Some(name) = &spare else {
            healed_ms = inject_and_heal(harness, victim).await?;
            continue;
        };
        let version = admin::apply(harness, 0, &[if is_gone { "join" } else { "leave" }, name]).await?;
        healed_ms = inject_and_heal(harness, victim).await?;
        admin::wait_for_layout(harness, version).await?;
        is_gone = !is_gone;
    }
    harness.finish_and_verify(healed_ms).await
}
