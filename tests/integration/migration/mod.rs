//! The current binary on the clusters in `tests/golden/clusters`, which the binary of each release has written.

mod expected;
mod reads;
mod recorded;
mod updates;
mod writes;

use crate::support::process::wait_for;
use dunlin_model::base::VersionRange;
use recorded::{Recorded, clusters};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Defines a test for each recorded cluster, and the list `TESTED`.
macro_rules! test_clusters {
    ($($(#[$tier:meta])? $test:ident: $cluster:literal,)*) => {
        const TESTED: &[&str] = &[$($cluster),*];
        $(#[test]
        $(#[$tier])?
        fn $test() {
            check_cluster($cluster);
        })*
    };
}

// The first two formats are older than the first release, and are named after their commits.
// Each test needs about 20 seconds of CPU time, so all but those of the last two releases are in the slow tier.
test_clusters! {
    #[ignore = "slow tier"]
    encrypted_cluster_of_c8b5ed8_opens_whole: "c8b5ed8/init",
    #[ignore = "slow tier"]
    joined_cluster_of_c8b5ed8_opens_whole: "c8b5ed8/joined",
    #[ignore = "slow tier"]
    encrypted_cluster_of_dc0f71df_opens_whole: "dc0f71df/init",
    #[ignore = "slow tier"]
    joined_cluster_of_dc0f71df_opens_whole: "dc0f71df/joined",
    #[ignore = "slow tier"]
    cluster_upgraded_from_dc0f71df_to_0_2_0_opens_whole: "dc0f71df/upgraded",
    #[ignore = "slow tier"]
    encrypted_cluster_of_0_1_0_opens_whole: "0.1.0/init",
    #[ignore = "slow tier"]
    joined_cluster_of_0_1_0_opens_whole: "0.1.0/joined",
    #[ignore = "slow tier"]
    encrypted_cluster_of_0_2_0_opens_whole: "0.2.0/init",
    #[ignore = "slow tier"]
    joined_cluster_of_0_2_0_opens_whole: "0.2.0/joined",
    #[ignore = "slow tier"]
    encrypted_cluster_of_0_3_0_opens_whole: "0.3.0/init",
    #[ignore = "slow tier"]
    joined_cluster_of_0_3_0_opens_whole: "0.3.0/joined",
    encrypted_cluster_of_0_4_0_opens_whole: "0.4.0/init",
    joined_cluster_of_0_4_0_opens_whole: "0.4.0/joined",
    encrypted_cluster_of_0_5_0_opens_whole: "0.5.0/init",
    joined_cluster_of_0_5_0_opens_whole: "0.5.0/joined",
}

#[test]
fn every_release_has_recorded_and_tested_clusters() {
    let mut recorded = BTreeSet::new();
    for release in fs::read_dir(clusters()).unwrap() {
        for cluster in fs::read_dir(release.unwrap().path()).unwrap() {
            recorded.insert(cluster.unwrap().path().strip_prefix(clusters()).unwrap().to_str().unwrap().to_owned());
        }
    }
    assert_eq!(recorded, TESTED.iter().map(|name| (*name).to_owned()).collect(), "each cluster needs a test");

    let changelog = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/CHANGELOG.md")).unwrap();
    let heading = regex_lite::Regex::new(r"(?m)^## (\S+) - \d{4}-\d\d-\d\d$").unwrap();
    let releases: Vec<_> = heading.captures_iter(&changelog).map(|found| found[1].to_owned()).collect();
    assert_eq!(releases.last().map(String::as_str), Some("0.1.0"), "the headings of the changelog have changed");
    for release in releases {
        for cluster in ["init", "joined"].map(|kind| format!("{release}/{kind}")) {
            assert!(recorded.contains(&cluster), "{cluster} is missing: see \"Releases\" in CONTRIBUTING.md");
        }
    }
}

fn check_cluster(name: &str) {
    let recorded = Recorded::unpack(name);
    let expected = recorded.expected();
    for node in 0..expected.nodes.len() {
        if expected.cluster_version.is_none_or(|version| version < VersionRange::SUPPORTED.oldest.0) {
            check_serve_asks_for_migration(&recorded, node);
            migrate(&recorded, node);
        }
        check_nothing_is_migrated(&recorded, node);
    }

    let cluster = recorded.start();
    cluster.wait_for_handoff();
    for node in cluster.nodes() {
        expected.keys.iter().for_each(|answer| reads::check_key(&cluster, node, answer));
    }
    reads::check_listing_and_index(&cluster, expected);
    reads::check_credentials(&cluster, expected);
    reads::check_namespaces(&cluster, expected);
    if let Some(history) = &expected.history {
        reads::check_history(&cluster, history);
    }
    writes::check_namespaces_apply(&cluster, expected, "new");
    let mut written = writes::write_on_top(&cluster, &expected.keys);
    updates::check_updates(&cluster, &mut written, "migrated");
    assert_eq!(recorded.has_unconverted_namespaces(), expected.cluster_version < Some(4));
    cluster.upgrade();
    wait_for("the conversion of the namespaces", || (!recorded.has_unconverted_namespaces()).then_some(()));
    cluster.check_logs();
    cluster.stop();
    check_nothing_is_migrated(&recorded, 0);

    let cluster = recorded.start();
    writes::check_written(&cluster, &written);
    let unchanged = expected.keys.iter().filter(|answer| !written.contains_key(&answer.key));
    for (answer, node) in unchanged.zip(cluster.nodes().cycle()) {
        reads::check_key(&cluster, node, answer);
    }
    reads::check_credentials(&cluster, expected);
    reads::check_namespaces(&cluster, expected);
    writes::check_namespaces_apply(&cluster, expected, "converted");
    updates::check_updates(&cluster, &mut written, "upgraded");
    cluster.check_logs();
}

fn check_nothing_is_migrated(recorded: &Recorded, node: usize) {
    let before = recorded.files();
    migrate(recorded, node);
    recorded.assert_unchanged(&before, "`dunlin migrate` of a supported directory");
}

fn check_serve_asks_for_migration(recorded: &Recorded, node: usize) {
    let before = recorded.files();
    let (status, output) = recorded.serve_until_exit(node);
    assert_eq!(status, Some(2), "{output}");
    let command = format!("dunlin migrate {}", recorded.options(node).join(" "));
    assert!(output.contains(&command), "`{command}` is not in: {output}");
    recorded.assert_unchanged(&before, "the refused `dunlin serve`");
}

fn migrate(recorded: &Recorded, node: usize) {
    let output = recorded.command("migrate", node).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
