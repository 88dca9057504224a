//! Runs a few seeds with every test run. Use `chaos sim --seeds` to run more.

use dunlin_core::base::Random;
use dunlin_core::node::{ActorGcMode, NodeConfig};
use dunlin_core::store::Durability;
use dunlin_sim::{
    Counters, DunlinMachine, Fault, Part, Reduction, Report, RunConfig, Verbosity, missing_coverage, run, run_reduced,
};

fn report(seed: u64) -> Report {
    run(seed, &DunlinMachine::build, Verbosity::Quiet)
}

/// Seeds that failed once, with what they found. Replayed for ever.
const ONCE_BROKEN: &[u64] = &[
    // Equal clocks over different data: a damaged replica's dots without what they had superseded (R8, R20).
    1457, 6836, 8046, 9311, 11406, 12532, 15264, 15527,
    // The judge: appends answered out of order; a sync that failed in the calm.
    1147, 5787, // The judge: a disk lost when its sync was asked to fail, not when it did.
    8106, 10183, // The judge: copies that a recovery made durable were not counted.
    8828, 11976, 12384, 15598, // The judge: forwarded commands that arrive during the last reads.
    15037, 16473, // The judge: rot in the last answered batch, which nobody can tell from a torn write.
    7132, 13150, // Damage in a compaction's output, taken for superseded before the node knew what had moved.
    3221,  // The judge: rot in both copies of the data keys, without which nobody reads anything.
    1048, 1679,
    // Layouts: a source that gave its partition up between the clock it had shown and the objects (R7); a strict read
    // whose own answer counted as a hint, since the version it was begun by had ended.
    23962, 34264, 38242,
    // Data of replicas that fill compared with others' (R20): under equal void clocks they need not be the same.
    111330,
    // A node declared dead that took itself for a member, since it heard of the version before at once, and gave up its data.
    644, 943, 3655,
    // A gained partition that was full before its node had drained: the change never ended.
    3004250,
    // The operator: a second node dead for good while a change declares the first, and nobody brings it back.
    3002382,
    // A delete that nobody had acknowledged: one replica had pulled what it did, and the coordinator gave up the partition. Clocks were equal,
    // data never again.
    6425831,
    // A whole cluster that is restored: everyone has forgotten the layouts, and waited for somebody who has not.
    6109461,
];

/// The same, drawn as runs are now.
const ONCE_BROKEN_WHOLE: &[(u64, &str)] = &[
    (87, "the only copy waited to be confirmed, and nobody else came back"),
    (548, "sealing with stores that forget"),
    (1023, "equal clocks over different data"),
    (1697, "a backup from before a seal"),
    (1790, "the judge: healed disks looked at too late, or power that came back to a process cut off"),
    (2458, "the judge, as in 1790"),
    (2631, "the judge, as in 1790"),
    (4597, "the judge, as in 1790"),
    (1002004, "the judge: a disk lost at an opening, by damage that had not counted when it was found"),
    (3012238, "a delete that vanished between the clock that its replica showed and the listing (R7)"),
    (3031803, "a delete that outlived its dot (R8)"),
    (3036111, "the judge: a node declared dead that had never heard of being let in"),
    (3037338, "the judge: rot in a segment that had its key file and was not sealed"),
    (3039650, "the judge, as in 3036111"),
    (3077214, "a hint whose target became an heir between its answer and the log"),
    (4030947, "a strict read of one copy at a node that was declared dead while it was down"),
    (7016969, "an original that was never synced stood in for its damaged copy (R17)"),
    (8000020, "the judge: power that went in the storm, and that the process met in the calm"),
    (9011034, "the judge: a chain of plain puts through one that no client was shown"),
    (11017147, "a listing that was silent about a key deleted after its clock was shown (R7)"),
    (11021595, "as 11017147"),
    (12097625, "three disks lost within seven seconds, before any node had asked for its votes"),
    (13017200, "acknowledgements that did not count, since an older actor of their nodes was named as filled (R5)"),
    (14063966, "the judge: such a chain as in 9011034, whose middle only the damaged disk had"),
    (14098445, "a restored node gave up, with its old hints, one of a write that it had just acknowledged"),
    (14112475, "a plain write asked a majority for contexts, whatever its r (R13)"),
    (16112525, "a wiped owner, a fallback by the first layout, counted in a read quorum (R6)"),
    (17149451, "an original that stood in for its damaged copy was sealed before the copies of earlier records"),
    (18099865, "the judge: a disk lost when a job's sync failed, not when the log heard of it and voided its clocks"),
    (18280425, "the judge: as 14063966, with the middle on two disks that were both damaged"),
    (146, "the harness: last reads began while a write of a node left behind was on its way"),
    (655, "the harness: last writes began before a log had heard of a job's sync that failed in the storm"),
];

#[test]
fn first_60_seeds_pass() {
    for seed in 0..60 {
        let report = report(seed);
        assert!(report.passed(), "{report}");
    }
}

#[test]
fn every_seed_that_failed_once_holds_now() {
    // What runs did not have then, and would draw otherwise now.
    let without = vec![Part::HintLimit, Part::UnsyncedWrites, Part::MissingNodes];
    let reduction = Reduction { without, ..Reduction::default() };
    for seed in ONCE_BROKEN {
        let report = run_reduced(*seed, &reduction, &DunlinMachine::build, Verbosity::Quiet);
        assert!(report.passed(), "{report}");
    }
    for (seed, found) in ONCE_BROKEN_WHOLE {
        let report = report(*seed);
        assert!(report.passed(), "{found}: {report}");
    }
}

#[test]
fn same_seed_gives_the_same_trace() {
    for seed in [1, 7, 11, 23] {
        assert_eq!(report(seed).trace_hash, report(seed).trace_hash);
    }
    assert_ne!(report(1).trace_hash, report(2).trace_hash);
}

#[test]
fn first_60_seeds_cover_the_common_protocol_paths() {
    let mut counters = Counters::default();
    (0..60).for_each(|seed| counters.merge(&report(seed).counters));
    // These seeds are fixed, so they need no margin for chance and must cover as much as 100 arbitrary seeds.
    assert_eq!(missing_coverage(&counters, 100), Vec::<&str>::new(), "seen:\n{counters}");
}

#[test]
fn a_fifth_of_the_seeds_run_the_shipped_node_configuration_with_every_fault() {
    let draws = (0..500).map(|seed| RunConfig::draw(&mut Random::from_seed(seed)));
    let is_shipped =
        |run: &RunConfig| run.node_config() == NodeConfig::default() && run.durability == Durability::Fsync;
    let shipped: Vec<RunConfig> = draws.filter(is_shipped).collect();
    assert!(shipped.len() >= 100, "only {} of 500 seeds use the default configuration", shipped.len());
    for fault in Fault::ALL {
        assert!(shipped.iter().any(|run| run.faults.contains(&fault)), "{fault:?}");
    }
    assert!(shipped.iter().any(|run| run.layout_changes.is_some()));
}

#[test]
fn every_actor_gc_mode_is_drawn_and_only_with_valid_settings() {
    let draws: Vec<RunConfig> = (0..500).map(|seed| RunConfig::draw(&mut Random::from_seed(seed))).collect();
    for mode in [ActorGcMode::Never, ActorGcMode::OnRequest, ActorGcMode::Automatic] {
        assert!(draws.iter().any(|run| run.actor_gc == mode), "{mode:?}");
    }
    for run in draws {
        match run.actor_gc {
            ActorGcMode::Never => assert_eq!(run.actor_gc_requests, None),
            ActorGcMode::OnRequest | ActorGcMode::Automatic => assert_eq!(run.durability, Durability::Fsync),
        }
    }
}
