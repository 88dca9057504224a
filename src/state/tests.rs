//! Tests of single cases. `chaos crash` and `chaos flips` cover the whole table.

use crate::copies::Reading;
use crate::table::{self, FileSpec};
use crate::trailer::{Catalog, ending, without_checksum};
use crate::{Defect, Owner, Scope, StateDirectory, StateError, replace_files};
use dunlin_model::base::{ClusterId, ClusterVersion, NodeId};
use dunlin_store::{Disk, DiskError, DiskErrorKind, FileName, MemoryDisk};
use std::sync::Arc;

type Directory = StateDirectory<MemoryDisk>;

const OWNER: Owner = Owner { node: NodeId(1), cluster: ClusterId(2) };

fn initialized(version: ClusterVersion) -> (Arc<MemoryDisk>, Directory) {
    let disk = Arc::new(MemoryDisk::default());
    let directory = open(&disk);
    directory.initialize(OWNER, version).unwrap();
    (disk, directory)
}

fn open(disk: &Arc<MemoryDisk>) -> Directory {
    StateDirectory::open(Arc::clone(disk)).unwrap()
}

fn get(disk: &MemoryDisk, name: &str) -> String {
    String::from_utf8(disk.read_at(&disk.open(&FileName(name.into())).unwrap(), 0, 4096).unwrap()).unwrap()
}

fn put(disk: &MemoryDisk, name: &str, text: &str) {
    replace_files(disk, &[(name, text.as_bytes())]).unwrap();
}

#[test]
fn newer_format_is_refused_and_not_repaired() {
    let (disk, directory) = initialized(ClusterVersion::V4);
    directory.save(&table::LAYOUTS, r#"{"a":1}"#).unwrap();
    let covered = without_checksum(&get(&disk, "layouts.json")).unwrap().replace("\"format\":1", "\"format\":4");
    put(&disk, "layouts.json", &format!("{covered},\"checksum\":{}", ending(&covered)));
    directory.repair().unwrap();
    assert!(directory.load(&table::LAYOUTS).unwrap_err().to_string().contains("unsupported format 4"));
}

#[test]
fn denied_access_does_not_count_as_corruption() {
    let (disk, _) = initialized(ClusterVersion::V4);
    let valid = || Ok(get(&disk, "node").into_bytes());
    let failed =
        |kind| Err(Defect::Unreadable(DiskError { kind, operation: "open", file: "".into(), detail: "".into() }));
    let is_conclusive = |copies| {
        Reading::new(&table::NODE, &copies, Some(OWNER), &Catalog::new()).check_conclusive(&table::NODE).is_ok()
    };
    assert!(!is_conclusive([failed(DiskErrorKind::Refused), valid()]));
    assert!(!is_conclusive([Err(Defect::Missing), failed(DiskErrorKind::Refused)]));
    assert!(is_conclusive([valid(), failed(DiskErrorKind::Refused)]));
    assert!(is_conclusive([failed(DiskErrorKind::Failed), valid()]));
}

#[test]
fn new_owner_replaces_an_interrupted_initialization() {
    let (disk, directory) = initialized(ClusterVersion::V4);
    directory.save(&table::LAYOUT, r#"{"a":1}"#).unwrap();
    let other = Owner { node: NodeId(9), ..OWNER };
    open(&disk).initialize(other, ClusterVersion::V4).unwrap();
    assert_eq!((open(&disk).owner().unwrap(), open(&disk).check(Scope::All).unwrap()), (Some(other), vec![]));
}

#[test]
fn old_formats_are_read_and_written_only_under_version_3() {
    let files: [(&FileSpec, &str, &str); 6] = [
        (&table::INCARNATION, "17", r#"{"incarnation":17}"#),
        (&table::SCRUB_POSITION, "3", r#"{"segment":3}"#),
        (&table::USED_TICKETS, r#"[{"node":9}]"#, r#"{"entries":[{"node":9}]}"#),
        (&table::REMOVED, "reported by 000000000000000a\n", r#"{"reporter":10}"#),
        (&table::ADDRESSES, "000000000000000a [::1]:9\n", r#"{"moved":{"10":"[::1]:9"}}"#),
        (&table::RUNS, r#"{"format":1,"history":7}"#, r#"{"history":7}"#),
    ];
    for (spec, old, value) in files {
        let (disk, directory) = initialized(ClusterVersion::V3);
        directory.save(spec, r#"{"earlier":1}"#).unwrap();
        put(&disk, spec.name, old);
        let directory = open(&disk);
        assert_eq!(directory.check(Scope::All).unwrap(), []);
        directory.repair().unwrap();
        assert_eq!(directory.load(spec).unwrap().unwrap(), value);
        assert!(*spec == table::RUNS || get(&disk, spec.name) == old, "{old}");

        directory.raise_version(ClusterVersion::V4).unwrap();
        assert_eq!(open(&disk).check(Scope::All).unwrap(), []);
        assert_eq!(open(&disk).load(spec).unwrap().unwrap(), value);
        for name in spec.copies() {
            put(&disk, &name, old);
        }
        assert!(matches!(open(&disk).load(spec), Ok(None) | Err(StateError::Lost(_))), "{old}");
    }
}

#[test]
fn file_that_the_previous_release_has_deleted_stays_deleted() {
    let (disk, directory) = initialized(ClusterVersion::V3);
    directory.save(&table::REMOVED, r#"{"reporter":10}"#).unwrap();
    disk.remove(&FileName("removed".into())).unwrap();
    open(&disk).raise_version(ClusterVersion::V4).unwrap();
    assert_eq!(open(&disk).load(&table::REMOVED).unwrap(), None);
}

#[test]
fn backup_by_the_previous_release_needs_no_second_copy_of_the_initial_layout() {
    let (disk, directory) = initialized(ClusterVersion::V3);
    directory.save(&table::LAYOUT, r#"{"rows":1}"#).unwrap();
    disk.remove(&FileName("layout.json.copy".into())).unwrap();
    assert_eq!(directory.check(Scope::BackedUp).unwrap(), []);
    directory.repair().unwrap();
    assert_eq!(get(&disk, "layout.json.copy"), get(&disk, "layout.json"));
}

#[test]
fn json_without_its_checksum_does_not_replace_a_valid_copy_under_version_3() {
    for (spec, value, edited) in [
        (&table::POLICIES, r#"{"entries":1}"#, r#"{"format":1,"entries":2}"#),
        (&table::LAYOUT, r#"{"rows":1}"#, r#"{"rows":2}"#),
    ] {
        let (disk, directory) = initialized(ClusterVersion::V3);
        directory.save(spec, value).unwrap();
        put(&disk, spec.name, edited);
        assert_eq!(directory.check(Scope::All).unwrap().len(), 1);
        directory.repair().unwrap();
        assert_eq!(directory.load(spec).unwrap().unwrap(), value);
    }
}
