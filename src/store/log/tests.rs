//! Tests of actor rotation. The crash tests in the simulator cover appends and sealing.

use crate::format::names::key_file_name;
use crate::{Body, Disk, MemoryDisk, OpenOptions, OpenOutcome, Opened, Record, open};
use dunlin_model::causal::{Actor, Dot, DotSet};
use dunlin_model::ring::PartitionId;
use std::sync::Arc;

const PARTITION: PartitionId = PartitionId(3);

fn opened(disk: &Arc<MemoryDisk>, actor: u64) -> Opened<MemoryDisk> {
    open(disk.clone(), OpenOptions::new(Actor(actor), 4096)).unwrap()
}

/// Builds a record that adds one dot to the clock.
fn allocate(actor: u64, counter: u64) -> Record {
    let dots = DotSet::from(Dot { actor: Actor(actor), counter });
    Record { partition: PARTITION, body: Body::Abort { dots } }
}

/// Writes `before` records as actor 7, rotates, writes `after` records as actor 8, and recovers the store.
fn assert_rotation_is_recovered(before: u64, after: u64) {
    let disk = Arc::new(MemoryDisk::default());
    let mut log = opened(&disk, 7).log;
    (1..=before).for_each(|counter| drop(log.append(&[allocate(7, counter)]).unwrap()));
    log.rotate_actor(Actor(8)).unwrap();
    (1..=after).for_each(|counter| drop(log.append(&[allocate(8, counter)]).unwrap()));
    let crashed = opened(&Arc::new(disk.copied()), 9).recovered;
    log.close().unwrap();
    let closed = opened(&disk, 9).recovered;
    for recovered in [crashed, closed] {
        assert_eq!((recovered.outcome, recovered.actor), (OpenOutcome::SameActor, Actor(8)));
        assert_eq!(recovered.tables[&PARTITION].clock.len(), before + after);
    }
}

#[test]
fn rotation_during_sealing_is_kept() {
    let disk = Arc::new(MemoryDisk::default());
    let mut log = opened(&disk, 7).log;
    let mut counter = 0;
    while log.writer.next_to_seal().is_none() {
        counter += 1;
        log.append(&[allocate(7, counter)]).unwrap();
    }
    let sealing = loop {
        let mut job = log.next_job().unwrap();
        job.run();
        if disk.open(&key_file_name(1)).is_ok() {
            break job;
        }
        log.finish_job(job).unwrap();
    };
    log.rotate_actor(Actor(8)).unwrap();
    let sealed = log.manifest.sealed().clone();
    log.finish_job(sealing).unwrap();

    log.append(&[allocate(8, 1)]).unwrap();
    log.run_jobs().unwrap();
    assert!(log.manifest.sealed().through > sealed.through, "the segment must be sealed");
    let recovered = opened(&Arc::new(disk.copied()), 9).recovered;
    assert_eq!((recovered.outcome, recovered.actor), (OpenOutcome::SameActor, Actor(8)));
    let table = &recovered.tables[&PARTITION];
    assert_eq!(table.clock.len(), counter + 1);
}

#[test]
fn rotation_keeps_the_clocks_regardless_of_segment_boundaries() {
    // A record takes about 60 bytes, so 200 records span several segments.
    for (before, after) in [(5, 0), (5, 2), (200, 3), (3, 200), (200, 200)] {
        assert_rotation_is_recovered(before, after);
    }
}
