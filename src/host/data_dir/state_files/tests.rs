//! Tests of single cases. `chaos crash` and `chaos flips` cover the whole table.

use super::copies::Reading;
use super::table::{self};
use super::trailer::{Catalog, ending, without_checksum};
use super::{Defect, Owner, Scope, StateDirectory, replace_files};
use dunlin_model::base::{ClusterId, NodeId};
use dunlin_store::{Disk, DiskError, DiskErrorKind, FileName, MemoryDisk};
use std::sync::Arc;

type Directory = StateDirectory<MemoryDisk>;

const OWNER: Owner = Owner { node: NodeId(1), cluster: ClusterId(2) };

fn initialized() -> (Arc<MemoryDisk>, Directory) {
    let disk = Arc::new(MemoryDisk::default());
    let directory = open(&disk);
    directory.initialize(OWNER).unwrap();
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
    let (disk, directory) = initialized();
    directory.save(&table::LAYOUTS, r#"{"a":1}"#).unwrap();
    let covered = without_checksum(&get(&disk, "layouts.json")).unwrap().replace("\"format\":1", "\"format\":4");
    put(&disk, "layouts.json", &format!("{covered},\"checksum\":{}", ending(&covered)));
    directory.repair().unwrap();
    assert!(directory.load(&table::LAYOUTS).unwrap_err().to_string().contains("unsupported format 4"));
}

#[test]
fn denied_access_does_not_count_as_corruption() {
    let (disk, _) = initialized();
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
    let (disk, directory) = initialized();
    directory.save(&table::LAYOUT, r#"{"a":1}"#).unwrap();
    let other = Owner { node: NodeId(9), ..OWNER };
    open(&disk).initialize(other).unwrap();
    assert_eq!((open(&disk).owner().unwrap(), open(&disk).check(Scope::All).unwrap()), (Some(other), vec![]));
}
