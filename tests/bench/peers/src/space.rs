//! Measures the space amplification of the log under overwrites with compaction.
//!
//! One thread alternates between puts and the compaction steps that the runtime would run. It copies up to 1 MiB for
//! each MiB written.

use crate::Scene;
use crate::data::{Values, Zipf};
use crate::engine::{Committer, Durable, Engine};
use crate::engines::dunlin::{Dunlin, LogCommitter};
use crate::measure::disk_bytes;
use crate::plan::Bench;
use dunlin::runtime::storage::disk::RealDisk;
use dunlin::store::{
    Compaction, CompactionOptions, DEFAULT_LIVE_SHARE, DEFAULT_SEGMENT_BYTES, RecordOwner, Progress, RecordRef,
};
use std::path::Path;

/// Length of each value.
const VALUE_BYTES: usize = 1024;

/// Total size of the overwrites, as a multiple of the data set.
const TIMES: u64 = 20;

/// Puts per batch.
const BATCH: u64 = 64;

/// Bytes written between compaction steps, and bytes copied per step.
const STEP_BYTES: usize = 1 << 20;

/// Bytes written between two samples of the disk usage. Each sample also tries to start a compaction.
const SAMPLE_BYTES: u64 = DEFAULT_SEGMENT_BYTES as u64;

/// A store and its running compaction.
struct Load {
    engine: Dunlin,
    committer: LogCommitter,
    values: Values,
    compaction: Option<Compaction<RealDisk>>,
    compactions: u64,
}

/// Loads the data set, overwrites it with compaction running, and prints the space amplification.
pub fn run(scene: &Scene) {
    let bench = Bench::begin(scene);
    let keys: u64 = if scene.quick { 250_000 } else { 1_000_000 };
    let values = Values::new(VALUE_BYTES);
    let (engine, committer) = Dunlin::open(bench.directory(), Durable::AtClose, &values);
    let mut load = Load { engine, committer, values, compaction: None, compactions: 0 };
    for first in (0..keys).step_by(BATCH as usize) {
        load.put((first..keys.min(first + BATCH)).collect());
    }
    let data = load.live_bytes(bench.directory(), keys);
    let mut sizes = load.overwrite(bench.directory(), keys);
    println!("data set: {keys} keys, {} MiB of live records", data >> 20);
    println!("overwrites: {TIMES} times the data set, Zipfian; {} compactions", load.compactions);
    sizes.sort_unstable();
    let times = |bytes: u64| bytes as f64 / data as f64;
    let (highest, middle) = (sizes.last().copied().unwrap_or(0), sizes.get(sizes.len() / 2).copied().unwrap_or(0));
    println!("disk usage / live data: max {:.2}, median {:.2}", times(highest), times(middle));
    load.finish_compactions();
    println!("after compaction finished: {:.2}", times(disk_bytes(bench.directory())));
}

impl Load {
    fn put(&mut self, numbers: Vec<u64>) {
        let batch = numbers.into_iter().map(|number| self.engine.prepare(number, &self.values)).collect();
        self.committer.commit(batch).into_iter().for_each(|done| self.engine.publish(done));
    }

    /// Estimates the live bytes right after loading: the disk usage minus the preallocated last segment.
    fn live_bytes(&self, directory: &Path, keys: u64) -> u64 {
        let whole = disk_bytes(directory);
        whole.saturating_sub(u64::from(DEFAULT_SEGMENT_BYTES)).max(keys * VALUE_BYTES as u64)
    }

    /// Overwrites Zipfian keys and returns the sampled disk usage.
    fn overwrite(&mut self, directory: &Path, keys: u64) -> Vec<u64> {
        let (mut zipf, mut sizes) = (Zipf::new(keys, 11), Vec::new());
        let (mut put, mut stepped, mut sampled) = (0, 0, 0);
        for _ in 0..keys * TIMES / BATCH {
            self.put((0..BATCH).map(|_| zipf.next()).collect());
            put += BATCH * VALUE_BYTES as u64;
            if put - sampled >= SAMPLE_BYTES {
                sampled = put;
                sizes.push(disk_bytes(directory));
                self.begin();
            }
            if put - stepped >= STEP_BYTES as u64 {
                stepped = put;
                self.step();
            }
        }
        sizes
    }

    fn begin(&mut self) {
        if self.compaction.is_none() {
            let options = CompactionOptions { seed: self.compactions + 1, lowest_live_share: DEFAULT_LIVE_SHARE };
            self.compaction = Some(self.committer.log().begin_compaction(options));
        }
    }

    /// Runs one compaction step. A finished compaction starts the next at once; an idle one waits for the next sample.
    fn step(&mut self) -> Option<Progress> {
        let mut compaction = self.compaction.take()?;
        let engine = &self.engine;
        let mut check_liveness = |records: &[RecordRef]| records.iter().map(|record| is_current(engine, record)).collect();
        let progress = compaction.step(STEP_BYTES, &mut check_liveness).expect("the compaction step failed");
        match progress {
            // Steps that only check liveness are cheap, so run them all at once.
            Progress::More if !compaction.is_copying() => {
                self.compaction = Some(compaction);
                return self.step();
            }
            Progress::More => self.compaction = Some(compaction),
            Progress::Nothing => {}
            Progress::Copied => {
                self.install(compaction);
                self.begin();
            }
        }
        Some(progress)
    }

    fn install(&mut self, mut compaction: Compaction<RealDisk>) {
        self.committer.log().install(&compaction).expect("cannot install the compaction output");
        while let Some(moved) = compaction.relocations().expect("cannot read the key files") {
            for moved in moved {
                if let RecordOwner::Key(key) = &moved.owner {
                    self.engine.relocate(moved.partition, key, moved.from, moved.to);
                }
            }
        }
        self.committer.log().retire(&compaction).expect("cannot delete the compacted segments");
        self.compactions += 1;
    }

    fn finish_compactions(&mut self) {
        loop {
            self.begin();
            while self.compaction.is_some() {
                if self.step() == Some(Progress::Nothing) {
                    return;
                }
            }
        }
    }
}

fn is_current(engine: &Dunlin, record: &RecordRef) -> bool {
    match &record.owner {
        RecordOwner::Key(key) => engine.is_current(record.partition, key, record.location),
        RecordOwner::Hint(_) => false,
    }
}
