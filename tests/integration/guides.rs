//! Runs the shell examples of the feature guides against `dunlin dev`.

use crate::support::dev_cluster::Cluster;
use crate::support::guide::run_examples;
use std::process::Command;

/// Keeps a busy machine from failing a test.
fn raise_timeout(dev: &mut Command) {
    dev.env("DUNLIN_DEFAULTS_TIMEOUT", "60s");
}

#[test]
fn find_examples_print_what_the_guide_says() {
    let cluster = Cluster::start_with_strong_namespace(1, raise_timeout);
    assert!(run_examples(include_str!("../../docs/guide/find.md"), &cluster.urls[0]) > 15);
}

#[test]
fn large_value_examples_print_what_the_guide_says() {
    let cluster = Cluster::start(1, raise_timeout);
    assert!(run_examples(include_str!("../../docs/guide/large-values.md"), &cluster.urls[0]) > 5);
}

#[test]
fn in_memory_examples_print_what_the_guide_says() {
    let cluster =
        Cluster::start(1, |dev| raise_timeout(dev.arg("--memory").env("DUNLIN_STORAGE_MAX_MEMORY_BYTES", "256MiB")));
    assert_eq!(run_examples(include_str!("../../docs/guide/in-memory.md"), &cluster.urls[0]), 2);
}

#[test]
fn strong_consistency_examples_print_what_the_guide_says() {
    let cluster = Cluster::start_with_strong_namespace(1, raise_timeout);
    assert!(run_examples(include_str!("../../docs/guide/strong-consistency.md"), &cluster.urls[0]) > 15);
}

#[test]
fn watch_examples_print_what_the_guide_says() {
    let cluster = Cluster::start(1, raise_timeout);
    assert!(run_examples(include_str!("../../docs/guide/watch.md"), &cluster.urls[0]) >= 4);
}

/// `tests/black_box.sh recipes` also runs the later recipes, which need other programs.
#[test]
fn session_and_rate_limit_recipes_print_what_the_guide_says() {
    let cluster = Cluster::start_with_strong_namespace(1, raise_timeout);
    let (recipes, _) = include_str!("../../docs/guide/recipes.md").split_once("## ccache").unwrap();
    assert_eq!(run_examples(recipes, &cluster.urls[0]), 7);
}
