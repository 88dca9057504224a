//! The layout changes again and again, alone, under faults, and by the hands of two operators.

use crate::live::stage::{Fraction, Harness};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How long something is broken while the layout changes: shorter and longer than the change takes by itself.
const FAULT_MS: (u64, u64) = (500, 6_000);

/// How long the load runs undisturbed, to compare with. Slow puts come in waves some 25 s apart, which a shorter time hits or misses.
const BASELINE: Duration = Duration::from_secs(40);

pub(super) async fn layout_changes(stage: &mut Harness) -> Result<(), String> {
    stage.begin_rounds(Fraction::WHOLE).await;
    let joining: Vec<String> = (1..=3).map(|more| format!("node{}", stage.cluster.nodes.len() + more)).collect();
    let [fourth, fifth, sixth] = [0, 1, 2].map(|at| joining[at].as_str());
    // Clients ask a node as soon as it is there, which costs a hop whether or not anything moves.
    stage.join(&[fourth, fifth]).await?;
    stage.rest(BASELINE).await;
    stage.change(&[&["join", fourth], &["join", fifth]]).await?;
    stage.rest(BASELINE).await;
    stage.change(&[&["leave", "node2"]]).await?;
    stage.rest(BASELINE).await;
    stage.change(&[&["leave", fourth]]).await?;
    // The quiet time after that change is not to be slowed by a further process; the next change is charged with it.
    stage.rest(BASELINE).await;
    stage.join(&[sixth]).await?;
    stage.change(&[&["replace", "node1", sixth]]).await?;
    stage.rest(BASELINE).await;
    stage.end_rounds().await
}

/// A node leaves, comes back, and so on. By turns a minority is killed, cut off, and let be, right before the change or right after.
pub(super) async fn layout_faults(stage: &mut Harness) -> Result<(), String> {
    stage.run_baseline().await;
    let (begun, mut round, mut mended_ms, mut gone) = (Instant::now(), 0, 0, None::<String>);
    while begun.elapsed() < stage.fault_duration() || gone.is_some() {
        let mut side = stage.minority();
        if gone.is_some() {
            // Fewer own partitions now, and more would be no minority of them.
            side.truncate(1);
        }
        let at =
            (0..stage.cluster.nodes.len()).find(|node| !side.contains(node)).ok_or("everybody is in a minority")?;
        let name = gone.clone().unwrap_or_else(|| stage.names(&[stage.cluster.nodes.len() - 1]).join(""));
        let word = if gone.is_some() { "join" } else { "leave" };
        let is_first = stage.random.chance(0.5);
        if is_first {
            inject_fault(stage, round, &side)?;
        }
        let version = stage.apply(at, &[word, &name]).await?;
        if !is_first {
            inject_fault(stage, round, &side)?;
        }
        sleep(Duration::from_millis(stage.random.between(FAULT_MS.0, FAULT_MS.1))).await;
        mended_ms = recover(stage, &side)?;
        stage.wait_until_ready().await?;
        stage.until_alone(version).await?;
        gone = gone.is_none().then_some(name);
        round += 1;
    }
    stage.finish_and_verify(mended_ms).await
}

fn inject_fault(stage: &mut Harness, round: u32, side: &[usize]) -> Result<(), String> {
    match round % 3 {
        0 => stage.kill(side),
        1 => stage.cut_off(side),
        _ => Ok(()),
    }
}

fn recover(stage: &mut Harness, side: &[usize]) -> Result<u64, String> {
    let ended: Vec<usize> = side.iter().copied().filter(|node| !stage.cluster.nodes[*node].is_running()).collect();
    if !ended.is_empty() {
        stage.restart(&ended)?;
    }
    stage.heal()
}

pub(super) async fn two_operators(stage: &mut Harness) -> Result<(), String> {
    stage.run_baseline().await;
    let begun = Instant::now();
    while begun.elapsed() < stage.fault_duration() {
        let gone = stage.race().await?;
        let version = stage.apply(0, &["join", &gone]).await?;
        stage.until_alone(version).await?;
    }
    let ended_ms = stage.log_event("no operator changes anything any more");
    stage.finish_and_verify(ended_ms).await
}
