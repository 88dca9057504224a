//! The stories in tests/scenarios, each with several dice.

use dunlin_sim::{Scenario, Verbosity};
use std::path::{Path, PathBuf};

/// So many runs of each.
const SEEDS: u64 = 10;

fn stories() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/scenarios");
    let mut files: Vec<PathBuf> =
        folder.read_dir().expect("a folder").map(|file| file.expect("a file").path()).collect();
    files.sort();
    files
}

#[test]
fn every_story_is_true() {
    let stories = stories();
    assert!(!stories.is_empty(), "a test that plays nothing proves nothing");
    for path in stories {
        let scenario = Scenario::read(&path).unwrap_or_else(|error| panic!("{error}"));
        for seed in 0..SEEDS {
            let report = scenario.run(seed, Verbosity::Quiet);
            assert!(report.passed(), "{report}");
        }
    }
}

#[test]
fn a_story_with_the_same_dice_is_the_same() {
    let scenario = Scenario::read(&stories()[0]).unwrap_or_else(|error| panic!("{error}"));
    let trace = |seed| scenario.run(seed, Verbosity::Quiet).trace_hash;
    assert_eq!(trace(3), trace(3));
    assert_ne!(trace(3), trace(4));
}
