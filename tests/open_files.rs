//! Tests for running out of file descriptors. They change a process-wide limit, so they need their own test binary.

use dunlin_host::data_dir::disk::RealDisk;
use dunlin_host::process::open_files::{DescriptorBudget, OpenFiles};
use dunlin_model::causal::{Actor, Dot, DotSet};
use dunlin_model::ring::PartitionId;
use dunlin_store::{AppendError, Body, InitialState, OpenOptions, OpenOutcome, Record, open};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Serializes the tests, because the limit applies to the whole process.
static LIMIT: Mutex<()> = Mutex::new(());

fn alone() -> MutexGuard<'static, ()> {
    LIMIT.lock().unwrap_or_else(PoisonError::into_inner)
}

fn set_soft(current: Option<u64>) {
    let limit = Rlimit { current, ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, limit).expect("the soft limit can be set up to the hard limit");
}

#[test]
fn soft_limit_is_raised_to_the_hard_limit() {
    let _alone = alone();
    let before = OpenFiles::current();
    set_soft(Some(64));
    assert_eq!(OpenFiles::raise(), OpenFiles { soft: before.hard.or(Some(10_240)), hard: before.hard });
    set_soft(before.soft);
}

#[test]
fn descriptor_table_is_preallocated_up_to_the_soft_limit() {
    let _alone = alone();
    let before = OpenFiles::current();
    set_soft(Some(1024));
    OpenFiles::current().preallocate(DescriptorBudget { connections: 10_000, segments: 0 });
    set_soft(before.soft);
    if cfg!(target_os = "linux") {
        let status = std::fs::read_to_string("/proc/self/status").expect("read the process status");
        let size = status.lines().find_map(|line| line.strip_prefix("FDSize:")).expect("the status has FDSize");
        assert!(size.trim().parse::<u64>().expect("FDSize is a number") >= 1024, "{size}");
    }
}

fn options(actor: u64) -> OpenOptions {
    OpenOptions { initial_state: InitialState::Bootstrapping, ..OpenOptions::new(Actor(actor), 8192) }
}

#[test]
fn log_refuses_appends_without_descriptors_and_recovers() {
    let _alone = alone();
    let directory = tempfile::tempdir().expect("create a temporary directory");
    let disk = Arc::new(RealDisk::open(directory.path()).expect("open the directory"));
    let mut store = open(disk, options(7)).expect("create the store");
    let mut written = 0;
    let mut append = |store: &mut dunlin_store::Opened<RealDisk>| {
        let dots = DotSet::from(Dot { actor: Actor(7), counter: written + 1 });
        let record = Record { partition: PartitionId(0), body: Body::Abort { dots } };
        let appended = store.log.append(&[record]);
        written += u64::from(appended.is_ok());
        appended.map(|_| written)
    };
    append(&mut store).expect("append to the first segment");
    let before = OpenFiles::current();
    set_soft(Some(0));
    let refused = std::iter::repeat_with(|| append(&mut store)).take(1_000).find_map(Result::err);
    let again = append(&mut store);
    set_soft(before.soft);
    assert_eq!(refused, Some(AppendError::Full), "the next segment cannot be created");
    assert_eq!(again, Err(AppendError::Full));
    let written = append(&mut store).expect("append after restoring the limit");
    store.log.close().expect("close the log");
    drop(store.reader);
    let disk = Arc::new(RealDisk::open(directory.path()).expect("open the directory"));
    let store = open(disk, options(8)).expect("reopen the store");
    assert_eq!((store.recovered.outcome, store.recovered.findings), (OpenOutcome::SameActor, Vec::new()));
    assert_eq!(store.recovered.tables.values().map(|table| table.clock.len()).sum::<u64>(), written);
}
