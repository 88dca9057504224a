//! Runs each scenario in `tests/scenarios` with several seeds.

use crate::sweep;
use dunlin_sim::{Scenario, Verbosity};
use std::path::{Path, PathBuf};

/// The number of seeds per scenario.
const SEEDS: u64 = 10;

fn scenario_files() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/scenarios");
    let mut files: Vec<PathBuf> =
        folder.read_dir().expect("a folder").map(|file| file.expect("a file").path()).collect();
    files.sort();
    files
}

#[test]
#[ignore = "slow tier"]
fn every_scenario_passes() {
    let scenario_files = scenario_files();
    assert!(!scenario_files.is_empty(), "no scenario files found");
    for path in scenario_files {
        let scenario = Scenario::read(&path).unwrap_or_else(|error| panic!("{error}"));
        for seed in 0..sweep::size(1, SEEDS) {
            let report = scenario.run(seed, Verbosity::Quiet);
            assert!(report.passed(), "{report}");
        }
    }
}

#[test]
fn scenario_with_the_same_seed_gives_the_same_trace() {
    let scenario = Scenario::read(&scenario_files()[0]).unwrap_or_else(|error| panic!("{error}"));
    let trace = |seed| scenario.run(seed, Verbosity::Quiet).trace_hash;
    assert_eq!(trace(3), trace(3));
    assert_ne!(trace(3), trace(4));
}
