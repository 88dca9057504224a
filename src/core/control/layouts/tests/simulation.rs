//! Runs the simulated cluster with many seeds.

use super::world::{Network, World};

/// Duration of the fault phase, in simulated microseconds.
const FAULT_PHASE: u64 = 30_000_000;

/// Time allowed for convergence after faults and operator requests have stopped, in simulated microseconds.
const CONVERGENCE_TIMEOUT: u64 = 90_000_000;

/// Statistics of one run.
#[derive(Default)]
struct Tally {
    versions: usize,
    applied: usize,
    repaired: usize,
    responses: usize,
}

fn run(seed: u64) -> Result<Tally, String> {
    let mut world = World::new(seed);
    world.plan(FAULT_PHASE);
    let mut until = FAULT_PHASE + CONVERGENCE_TIMEOUT;
    let mut operator = FAULT_PHASE + 12_000_000;
    while world.now.0 < until {
        if !world.step() {
            break;
        }
        if world.network == Network::Healthy && world.now.0 >= operator && world.needs_repair() {
            world.apply();
            operator = world.now.0 + 1_000_000;
            until = world.now.0 + CONVERGENCE_TIMEOUT;
        }
        if world.now.0 > FAULT_PHASE + 40_000_000 && world.network == Network::Healthy && world.has_converged() {
            break;
        }
        if world.now.0 > FAULT_PHASE + 4 * CONVERGENCE_TIMEOUT {
            break;
        }
    }
    world.check_responses();
    if let Some(failure) = &world.failure {
        return Err(format!("seed {seed}: {failure}\n{}", world.describe()));
    }
    if !world.has_converged() {
        return Err(format!("seed {seed}: did not converge\n{}", world.describe()));
    }
    Ok(Tally {
        versions: world.chosen.len() - 1,
        applied: world.responses.values().filter(|response| response.is_ok()).count(),
        repaired: usize::from(world.killed.is_some_and(|killed| world.newest().node(killed).is_none())),
        responses: world.responses.len(),
    })
}

/// Under network, disk and operator faults: each version has one layout, at most one operator gets success for it, no
/// node reads from an ended version, and progress is never overstated. Afterwards all nodes converge.
#[test]
fn clusters_agree_and_converge() {
    let seeds: u64 = std::env::var("LAYOUT_SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(40);
    let begin: u64 = std::env::var("LAYOUT_BEGIN").ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    let (mut failures, mut total) = (Vec::new(), Tally::default());
    for seed in begin..begin + seeds {
        match run(seed) {
            Ok(tally) => {
                total.versions += tally.versions;
                total.applied += tally.applied;
                total.repaired += tally.repaired;
                total.responses += tally.responses;
            }
            Err(failure) => failures.push(failure),
        }
    }
    println!(
        "{} failed; {} versions, {} applied, {} responses, {} repaired",
        failures.len(),
        total.versions,
        total.applied,
        total.responses,
        total.repaired
    );
    let some = failures.iter().take(12).map(|failure| failure.lines().next().unwrap_or_default());
    let some: Vec<&str> = some.collect();
    assert!(failures.is_empty(), "{} of {seeds} failed:\n{}\n{}", failures.len(), some.join("\n"), failures[0]);
    assert!(
        total.versions as u64 > seeds,
        "only {} versions were decided, too few for a meaningful test",
        total.versions
    );
}
