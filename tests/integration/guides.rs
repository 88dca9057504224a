//! Runs the shell examples of the feature guides against `dunlin dev`.

use crate::support::dev_cluster::Cluster;
use crate::support::guide::run_examples;

#[test]
fn find_examples_print_what_the_guide_says() {
    let cluster = Cluster::start_with_strong_namespace(1, |_| {});
    assert!(run_examples(include_str!("../../docs/guide/find.md"), &cluster.urls[0]) > 15);
}

#[test]
fn data_modelling_examples_print_what_the_guide_says() {
    let cluster = Cluster::start(1, |_| {});
    assert!(run_examples(include_str!("../../docs/guide/data-modelling.md"), &cluster.urls[0]) > 15);
}

#[test]
fn counter_examples_print_what_the_guide_says() {
    let cluster = Cluster::start(1, |_| {});
    assert_eq!(run_examples(include_str!("../../docs/guide/counters.md"), &cluster.urls[0]), 10);
}

#[test]
fn command_line_lists_ranges_and_posts_in_a_namespace_that_rejects_blind_writes() {
    let cluster = Cluster::start_with_strong_namespace(1, |_| {});
    let script = r#"```sh
dunlin namespace set a/ --blind-writes reject > /dev/null
key=$(echo one | dunlin post a/b/)
dunlin get $key                                  # prints one
dunlin post a/c/ two --json | grep -o '"key":"a/c/'    # prints "key":"a/c/
dunlin list a/ --delimiter / --json --reverse    # prints {"prefix":"a/c/"}, {"prefix":"a/b/"}
dunlin list a/ --count --json --values           # prints {"count":2}
dunlin list a/ --limit 0
for value in 22 4444 1 333; do dunlin put sizes/$value $value; done
dunlin list sizes/ --largest 2 | cut -f 2        # prints 4, 3
dunlin list sizes/ --largest 1 | cut -f 1        # prints sizes/4444
dunlin export a/ --end a/c | grep -c key         # prints 1
printf '%s\n' 'begin strong/' 'post strong/a/ x' 'list --delimiter /' 'find x --count' commit |
  dunlin shell | tail -n 3                       # prints strong/a/, 1, committed
```"#;
    run_examples(script, &cluster.urls[0]);
}

#[test]
fn namespace_file_examples_print_what_the_guide_says() {
    let cluster = Cluster::start(1, |_| {});
    assert_eq!(run_examples(include_str!("../../docs/guide/namespace-file.md"), &cluster.urls[0]), 3);
}

#[test]
fn large_value_examples_print_what_the_guide_says() {
    let cluster = Cluster::start(1, |_| {});
    assert!(run_examples(include_str!("../../docs/guide/large-values.md"), &cluster.urls[0]) > 5);
}

#[test]
fn history_examples_print_what_the_guide_says() {
    let cluster = Cluster::start(1, |_| {});
    assert_eq!(run_examples(include_str!("../../docs/guide/history.md"), &cluster.urls[0]), 4);
}

#[test]
fn in_memory_examples_print_what_the_guide_says() {
    let cluster = Cluster::start(1, |dev| _ = dev.arg("--memory").env("DUNLIN_STORAGE_MAX_MEMORY_BYTES", "256MiB"));
    assert_eq!(run_examples(include_str!("../../docs/guide/in-memory.md"), &cluster.urls[0]), 2);
}

#[test]
fn strong_consistency_examples_print_what_the_guide_says() {
    let cluster = Cluster::start_with_strong_namespace(1, |_| {});
    assert!(run_examples(include_str!("../../docs/guide/strong-consistency.md"), &cluster.urls[0]) > 15);
}

#[test]
fn watch_and_browser_examples_print_what_the_guides_say() {
    let cluster = Cluster::start(1, |_| {});
    assert!(run_examples(include_str!("../../docs/guide/watch.md"), &cluster.urls[0]) >= 4);
    assert_eq!(run_examples(include_str!("../../docs/guide/browsers.md"), &cluster.urls[0]), 3);
}

/// `tests/black_box.sh recipes` also runs the later recipes, which need other programs.
#[test]
fn session_and_rate_limit_recipes_print_what_the_guide_says() {
    let cluster = Cluster::start_with_strong_namespace(1, |_| {});
    let (recipes, _) = include_str!("../../docs/guide/recipes.md").split_once("## ccache").unwrap();
    assert_eq!(run_examples(recipes, &cluster.urls[0]), 7);
}
