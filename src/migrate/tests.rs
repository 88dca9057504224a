//! Migrates recorded directories on a simulated disk. `tests/integration/migration/` starts real nodes on the results.

use super::*;
use dunlin_core::control::LayoutState;
use dunlin_host::data_dir::state_files::{Scope, StateDirectory, replace_files};
use dunlin_model::base::{NodeId, Random, WallTime};
use dunlin_model::causal::Actor;
use dunlin_model::policy::{PeerRules, Policies};
use dunlin_sim::disk::SimDisk;
use dunlin_store::{CodecOptions, Encryption, OpenOptions, OpenOutcome, Recovered, RotationReason, SecretKey};
use std::fs;
use std::path::Path;
use std::process::Command;

/// The recorded clusters that need a migration.
const RELEASES: [&str; 4] = ["c8b5ed8", "dc0f71df", "0.1.0", "0.2.0"];

/// Returns the encrypted directory of the recorded node `b`, which was killed, and the options to migrate it.
fn recorded(release: &str) -> (SimDisk, Options) {
    let home = tempfile::tempdir().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../tests/golden/clusters/{release}/init"));
    let mut tar = Command::new("tar");
    assert!(tar.arg("-xzf").arg(archive.join("nodes.tar.gz")).arg("-C").arg(home.path()).status().unwrap().success());
    let disk = SimDisk::default();
    for entry in fs::read_dir(home.path().join("b/data")).unwrap().map(Result::unwrap) {
        put(&disk, entry.file_name().to_str().unwrap(), &fs::read(entry.path()).unwrap());
    }
    let master_keys = vec![SecretKey::parse(&fs::read(home.path().join("b/new.key")).unwrap()).unwrap()];
    let encryption = Some(Encryption { master_keys, fresh_data_key: SecretKey::new([7; 32]) });
    (disk, Options { encryption, segment_bytes: 16 << 10, banned: Vec::new(), boot: 1, now: WallTime(1 << 41) })
}

fn put(disk: &SimDisk, name: &str, bytes: &[u8]) {
    replace_files(disk, &[(name, bytes)]).unwrap();
}

fn text(disk: &SimDisk, name: &str) -> String {
    String::from_utf8(disk.contents(name).unwrap()).unwrap()
}

/// Migrates a copy of `disk`.
fn migrated(disk: &SimDisk, options: &Options) -> (Arc<SimDisk>, Result<Outcome, MigrateError>) {
    let disk = Arc::new(disk.copied());
    let result = migrate(&disk, options);
    (disk, result)
}

fn recovered(disk: &SimDisk, options: &Options) -> Recovered {
    let codec = CodecOptions { encryption: options.encryption.clone(), ..CodecOptions::default() };
    let options = OpenOptions { codec, ..OpenOptions::new(Actor(9), options.segment_bytes) };
    dunlin_store::open(Arc::new(disk.copied()), options).unwrap().recovered
}

fn layouts(disk: &SimDisk) -> LayoutState {
    serde_json::from_str(&text(disk, "layouts.json")).unwrap()
}

fn has_files_of(disk: &SimDisk, original: &SimDisk) -> bool {
    original.file_names().iter().all(|name| disk.contents(name) == original.contents(name))
}

/// Checks that an interrupted migration has left the old directory or a commit, and that a repeat gives `expected`.
fn check_repeat(interrupted: &SimDisk, [original, expected]: [&SimDisk; 2], options: &Options, case: &str) {
    if is_needed(interrupted) {
        assert!(staging::is_committed(interrupted) || has_files_of(interrupted, original), "{case}");
    }
    let (repeated, result) = migrated(interrupted, options);
    assert!(result.is_ok() && !is_needed(&*repeated), "{case}: {result:?}");
    assert_eq!(repeated.file_names(), expected.file_names(), "{case}");
    assert_eq!(repeated.digest(), expected.digest(), "{case}");
}

/// Interrupts a migration at every `every`th disk call, by a kill and by a power loss.
fn interrupt(release: &str, every: usize) {
    let (original, options) = recorded(release);
    let (expected, _) = migrated(&original, &options);
    let mut random = Random::from_seed(1);
    let mut commits = 0;
    for calls in (0..).step_by(every) {
        let disk = Arc::new(original.copied());
        disk.cut_power_after(calls);
        let result = migrate(&disk, &options);
        let is_interrupted = disk.is_powered_off();
        commits += u32::from(staging::is_committed(&*disk));
        let [killed, crashed] = [disk.snapshot(), disk.snapshot()];
        killed.end_process();
        crashed.crash(&mut random);
        assert!(result.is_err() || !is_needed(&crashed), "{release}: the success after {calls} calls is not durable");
        for disk in [killed, crashed] {
            check_repeat(&disk, [&original, &expected], &options, &format!("{release}, {calls} calls"));
        }
        if !is_interrupted {
            break;
        }
    }
    assert!(commits > 0, "{release}: no installation was interrupted");
}

#[test]
fn sample_of_interrupted_migrations_can_be_repeated() {
    interrupt("dc0f71df", 23);
    interrupt("0.2.0", 7);
}

#[test]
#[ignore = "slow tier"]
fn every_interrupted_migration_can_be_repeated() {
    for release in RELEASES {
        interrupt(release, 1);
    }
}

#[test]
fn full_disk_leaves_the_old_directory_and_no_other_file() {
    for release in ["c8b5ed8", "0.1.0"] {
        let (original, options) = recorded(release);
        let (expected, _) = migrated(&original, &options);
        let keys =
            |disk: &SimDisk| recovered(disk, &options).tables.values().map(|table| table.client_keys()).sum::<usize>();
        for free in (0..).map(|step: u64| step * step * 1_000) {
            let disk = Arc::new(original.copied());
            disk.set_capacity(disk.used() + free);
            if migrate(&disk, &options).is_ok() {
                assert!(free > 0 && keys(&disk) == keys(&expected), "{release}, {free} bytes");
                break;
            }
            assert_eq!(disk.digest(), original.digest(), "{release}, {free} bytes");
        }
    }
}

#[test]
fn migrated_directory_is_intact_and_needs_no_second_migration() {
    for release in RELEASES {
        let (original, options) = recorded(release);
        let (disk, outcome) = migrated(&original, &options);
        assert_eq!(outcome.unwrap(), Outcome::Migrated, "{release}");
        assert_eq!(StateDirectory::open(Arc::clone(&disk)).unwrap().check(Scope::All).unwrap(), [], "{release}");
        let store = recovered(&disk, &options);
        assert!(store.outcome == OpenOutcome::SameActor && !store.hints.is_empty(), "{release}: {:?}", store.findings);
        let (again, outcome) = migrated(&disk, &options);
        assert_eq!((outcome.unwrap(), again.digest()), (Outcome::Unchanged, disk.digest()), "{release}");
    }
}

#[test]
fn layouts_keep_their_placement_under_the_next_number() {
    let (original, options) = recorded("dc0f71df");
    let before = layouts(&original);
    let after = layouts(&migrated(&original, &options).0);
    let expected = before.versions().iter().map(|layout| dunlin_model::ring::Layout {
        version: layout.version + 1,
        cluster_version: TARGET_VERSION,
        ..(**layout).clone()
    });
    assert!(after.versions().iter().map(|layout| (**layout).clone()).eq(expected));
    assert_eq!(after.read_version(), before.read_version() + 1);
}

#[test]
fn missing_or_wrong_key_changes_nothing() {
    let (original, options) = recorded("c8b5ed8");
    let wrong = Encryption { master_keys: vec![SecretKey::new([1; 32])], fresh_data_key: SecretKey::new([2; 32]) };
    for encryption in [None, Some(wrong)] {
        let (disk, result) = migrated(&original, &Options { encryption, ..options.clone() });
        assert!(matches!(result, Err(MigrateError::Store(OpenError::KeyNeeded | OpenError::WrongKey { .. }))));
        assert_eq!(disk.digest(), original.digest());
    }
}

#[test]
fn corrupt_record_makes_the_node_reset_its_clocks() {
    let (original, options) = recorded("dc0f71df");
    for segment in original.file_names().iter().filter(|name| name.ends_with(".log")) {
        let damaged = original.copied();
        // The first frame of the segment.
        assert!(damaged.flip_bit(segment, 100, 0));
        let (disk, outcome) = migrated(&damaged, &options);
        assert_eq!(outcome.unwrap(), Outcome::MigratedWithCorruption, "{segment}");
        assert_eq!(recovered(&disk, &options).outcome, OpenOutcome::NewActor { reason: RotationReason::Poisoned });
    }
}

#[test]
fn missing_file_of_an_old_store_is_refused() {
    let (original, options) = recorded("c8b5ed8");
    let is_needed = |name: &&String| name.ends_with(".log") || name.starts_with("checkpoint-") || *name == "identity";
    for name in original.file_names().iter().filter(is_needed) {
        let damaged = original.copied();
        damaged.lose_file(name);
        let (disk, result) = migrated(&damaged, &options);
        assert!(matches!(result, Err(MigrateError::Damaged(_))), "{name}: {result:?}");
        assert_eq!(disk.digest(), damaged.digest());
    }
}

#[test]
fn corrupt_state_file_is_read_from_its_copy_or_refused() {
    let (original, options) = recorded("0.2.0");
    let (expected, _) = migrated(&original, &options);
    let intact = text(&original, "policies.json");
    let (without_checksum, _) = intact.rsplit_once(",\"checksum\"").unwrap();
    for corrupt in [intact.replace("admin", "write"), format!("{without_checksum}}}").replace("admin", "write")] {
        put(&original, "policies.json", corrupt.as_bytes());
        assert_eq!(migrated(&original, &options).0.digest(), expected.digest());
    }
    for name in ["policies.json", "policies.json.copy"] {
        put(&original, name, intact.replace("admin", "write").as_bytes());
    }
    assert!(matches!(migrated(&original, &options).1, Err(MigrateError::Damaged(name)) if name == "policies.json"));
}

#[test]
fn small_files_keep_their_values() {
    let (original, options) = recorded("0.2.0");
    for (name, old, new) in [
        ("invitations", r#"[{"node":9}]"#, r#"{"entries":[{"node":9}],"#),
        ("invitations", r#"{"5":{"node":9}}"#, r#"{"entries":[{"admitted_at":0,"invitation":5,"node":9}],"#),
        ("removed", "reported by 000000000000000a\n", r#"{"reporter":10,"#),
        ("removed", "", r#"{"reporter":null,"#),
        ("addresses", "000000000000000a [::1]:9\n", r#"{"moved":{"10":"[::1]:9"},"#),
        ("staged-changes.json", r#"{"format":1,"staged":{"base":4}}"#, r#"{"staged":{"base":5},"#),
    ] {
        put(&original, name, old.as_bytes());
        let converted = text(&migrated(&original, &options).0, name);
        assert!(converted.starts_with(new), "{converted}");
    }
}

#[test]
fn second_copy_does_not_bring_back_a_deleted_file() {
    let (original, options) = recorded("0.2.0");
    put(&original, "removed", b"");
    let (removed, _) = migrated(&original, &options);
    put(&original, "removed.copy", &removed.contents("removed.copy").unwrap());
    original.lose_file("removed");
    assert!(migrated(&original, &options).0.file_names().iter().all(|name| !name.starts_with("removed")));
}

#[test]
fn banned_node_is_revoked() {
    let (original, options) = recorded("c8b5ed8");
    let (disk, _) = migrated(&original, &Options { banned: vec![NodeId(5)], ..options });
    let policies: Policies = serde_json::from_str(&text(&disk, "policies.json")).unwrap();
    assert!(PeerRules::of(&policies).refuses(NodeId(5)));
}

#[test]
fn bans_are_revoked_after_a_migration_that_did_not_know_them() {
    let (original, options) = recorded("dc0f71df");
    let (first, _) = migrated(&original, &options);
    let options = Options { banned: vec![NodeId(7)], ..options };
    let (second, outcome) = migrated(&first, &options);
    assert_eq!(outcome.unwrap(), Outcome::Migrated);
    assert!(text(&second, "policies.json").contains(&PeerRules::revocation_name(NodeId(7))));
    assert_eq!(text(&second, "layouts.json"), text(&first, "layouts.json"));
    assert_eq!(migrated(&second, &options).1.unwrap(), Outcome::Unchanged);
}
