//! The real core and store on a simulated disk.

use super::compaction::{ABANDONED, CompactionState, LogJobState, NO_CANDIDATE};
use super::quotas::{QuotaDriver, scan};
use super::scrubber::Scrubber;
use super::stored_states::{StoredState, stored_states};
use super::traits::{
    AppendResult, Arming, BootOptions, DiskFaults, EmptyDisk, JobStep, Machine, Process, RotationResult,
};
use crate::checkers::ReplicaState;
use crate::disk::SimDisk;
use dunlin_core::node::{Effect, Input, Node, NodeOptions};
use dunlin_model::base::limits::MAX_EPOCH;
use dunlin_model::base::{Key, NodeId, Now, Random, Time};
use dunlin_model::causal::{Actor, DotSet};
use dunlin_model::filter::{IndexDefinition, Pointer};
use dunlin_model::ring::{Layout, PartitionId};
use dunlin_store::{
    AppendError, CodecOptions, Compression, Disk, DiskSpace, Encryption, FileName, InitialState, InspectDepth,
    KeyFinder, KeyPage, KeyQuery, Linked, Log, MergeOptions, OpenError, OpenOptions, OpenOutcome, Reader, Record,
    RecordLocation, Reserve, RotationReason, Search, SecretKey, Sequence, back_up, inspect, open,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// An encrypted node gets a new master key after this many power losses. That exercises re-encryption without letting
/// it dominate compaction.
const POWER_CYCLES_PER_KEY: u64 = 3;

/// Fraction of the corruption faults that remove a whole file, as a file system repair or an operator error would.
const FRACTION_OF_LOST_FILES: f64 = 0.1;

/// The size of a block that a misdirected or lost write affects.
const BLOCK_BYTES: usize = 512;

/// Fraction of the corrupt blocks that are zeroed by a lost write, and not overwritten by a misdirected one.
const FRACTION_OF_STALE_BLOCKS: f64 = 0.3;

/// The least reserve. With tiny segments, it must mostly hold manifests, checkpoints and large batches.
const MIN_RESERVE_BYTES: u64 = 512 << 10;

/// A machine that runs the real core and store on a [`SimDisk`].
pub struct DunlinMachine {
    disk: Arc<SimDisk>,
    /// The number of power losses so far.
    power_cycles: u64,
    faults: DiskFaults,
    /// The size of the disk in bytes.
    capacity: u64,
    backup: Option<SimDisk>,
    snapshot: Option<SimDisk>,
    /// The random actor value of the first boot. It selects which copy of the data keys may be corrupted.
    first_actor: Option<u64>,
    last_boot: Option<BootOptions>,
    /// Fraction of the reads that fail. It is shared with the running process.
    read_errors: Arc<std::sync::Mutex<f64>>,
}

struct DunlinProcess {
    disk: Arc<SimDisk>,
    reserve: Reserve,
    space: DiskSpace,
    node: Node,
    quotas: QuotaDriver,
    log: Log<SimDisk>,
    compaction: CompactionState<SimDisk>,
    scrub: Scrubber<SimDisk>,
    opening: OpenOutcome,
    log_job: LogJobState<SimDisk>,
    reader: Reader<SimDisk>,
    finder: KeyFinder<SimDisk>,
    /// The newest layout, by which `finder` places keys.
    layout: Arc<std::sync::Mutex<Arc<Layout>>>,
    /// The indexes of the last query.
    indexes: Vec<IndexDefinition>,
    read_errors: Arc<std::sync::Mutex<f64>>,
    random: Random,
    recovered: Vec<(PartitionId, DotSet)>,
}

impl DunlinMachine {
    /// Creates a machine with an empty disk.
    fn new() -> Self {
        Self {
            disk: Arc::new(SimDisk::default()),
            power_cycles: 0,
            faults: DiskFaults::default(),
            capacity: u64::MAX,
            backup: None,
            snapshot: None,
            first_actor: None,
            last_boot: None,
            read_errors: Arc::default(),
        }
    }

    fn replace_disk(&mut self, disk: SimDisk) {
        self.capacity = u64::MAX;
        disk.set_capacity(u64::MAX);
        self.disk = Arc::new(disk);
        let faults = std::mem::take(&mut self.faults);
        self.set_faults(faults);
    }

    /// Draws (offset, bit) pairs to flip in a file, up to its last non-zero byte.
    fn flips(&self, name: &str, random: &mut Random) -> Vec<(usize, u8)> {
        let contents = self.disk.contents(name).unwrap_or_default();
        let length = contents.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1);
        // The `keys` file holds two copies of the data keys, and recovery repairs one from the other. Always corrupt
        // the same copy, because losing both makes the store unreadable (docs/internals/storage.md).
        let second = self.first_actor.is_some_and(|actor| actor.is_multiple_of(2));
        let half = contents.len() / 2;
        let (from, length) = match (name, second) {
            ("keys", false) => (0, half),
            ("keys", true) => (half, half),
            _ => (0, length),
        };
        let offset = |random: &mut Random| from + random.below(length as u64) as usize;
        (0..random.between(1, 20)).map(|_| (offset(random), random.below(8) as u8)).collect()
    }

    fn flip(&self, name: &str, flips: &[(usize, u8)]) -> bool {
        flips.iter().filter(|(at, bit)| self.disk.flip_bit(name, *at, *bit)).count() > 0
    }

    /// Flips some bits of a file. In one case out of five, simulates a misdirected or lost write of one block instead.
    fn corrupt_file(&self, name: &str, random: &mut Random) -> bool {
        let flips = self.flips(name, random);
        let mut fork = random.clone().fork();
        let contents = self.disk.contents(name).unwrap_or_default();
        let blocks: Vec<&[u8]> =
            contents.chunks_exact(BLOCK_BYTES).filter(|block| block.iter().any(|b| *b != 0)).collect();
        if name == "keys" || blocks.len() < 2 || !fork.chance(0.2) {
            return self.flip(name, &flips);
        }
        let from = fork.below(blocks.len() as u64) as usize;
        let to = fork.below(blocks.len() as u64) as usize;
        let block = if fork.chance(FRACTION_OF_STALE_BLOCKS) { &[0; BLOCK_BYTES] } else { blocks[from] };
        block != &contents[to * BLOCK_BYTES..][..BLOCK_BYTES] && self.disk.overwrite(name, to * BLOCK_BYTES, block)
    }

    /// Removes a file, unless it holds the data keys or recovery could not distinguish the loss from a torn write.
    fn lose_file(&self, name: &str) -> bool {
        let lost = Arc::new(self.disk.snapshot());
        let known = last_record(&self.disk);
        lost.lose_file(name);
        let noticed = name != "keys" && last_record(&lost) >= known;
        if noticed {
            self.disk.lose_file(name);
        }
        noticed
    }

    fn open_options(&self, boot: &BootOptions, fresh_actor: Actor) -> OpenOptions {
        OpenOptions {
            fresh_actor,
            segment_bytes: boot.segment_bytes,
            reserve: reserve_for(boot.segment_bytes),
            durability: boot.durability,
            boot: self.power_cycles,
            initial_state: match boot.empty_disk {
                EmptyDisk::Complete => InitialState::Complete,
                EmptyDisk::Bootstrapping => InitialState::Bootstrapping,
            },
            codec: CodecOptions {
                compression: Arc::new(if boot.seed.is_multiple_of(2) { Compression::Lz4 } else { Compression::None }),
                encryption: self.encryption(boot),
                versions: boot.versions,
            },
        }
    }

    /// Encrypts the nodes with even ids, and rotates their master key every few power losses.
    fn encryption(&self, boot: &BootOptions) -> Option<Encryption> {
        let key = |number: u64| SecretKey::new([number as u8; 32]);
        let master_keys = (0..=self.power_cycles / POWER_CYCLES_PER_KEY).rev().map(key).collect();
        let fresh_data_key = SecretKey::new([boot.actor as u8 | 0x80; 32]);
        boot.node.0.is_multiple_of(2).then_some(Encryption { master_keys, fresh_data_key })
    }

    /// Creates a boxed machine. Pass this function as the [`Build`](super::Build) of a run.
    pub fn build(_: NodeId, _: &mut Random) -> Box<dyn Machine> {
        Box::new(Self::new())
    }
}

fn reserve_for(segment_bytes: u32) -> Reserve {
    Reserve::new(MIN_RESERVE_BYTES.max(4 * u64::from(segment_bytes)), segment_bytes.into())
}

/// Returns the last record that recovery would keep, or the maximum if recovery would reset the clocks.
fn last_record(disk: &Arc<SimDisk>) -> Sequence {
    match inspect(disk, InspectDepth::Frames) {
        Ok(found) if !matches!(found.outcome, OpenOutcome::NewActor { reason } if reason.resets_clocks()) => found.last,
        _ => Sequence(u64::MAX),
    }
}

impl Machine for DunlinMachine {
    fn boot(&mut self, boot: &BootOptions) -> Option<Box<dyn Process>> {
        self.first_actor.get_or_insert(boot.actor);
        let actor = Actor::from_random(boot.view.layouts.newest().epoch, boot.actor);
        self.last_boot = Some(boot.clone());
        let opened = open(self.disk.clone(), self.open_options(boot, actor));
        if let Err(error @ OpenError::UndecodableRecord { .. }) = &opened {
            panic!("a binary for cluster versions {} cannot read the store: {error}", boot.versions.supported);
        }
        let opened = opened.ok()?.renew_actor(actor).ok()?;
        let options = NodeOptions {
            node: boot.node,
            boot_id: boot.boot_id,
            shards: boot.shards,
            seed: boot.seed,
            config: boot.config,
        };
        let tables = opened.recovered.tables.iter().map(|(partition, table)| (*partition, table.clock.clone()));
        let opening = opened.recovered.outcome;
        let hints = opened.recovered.hints.values().map(|hint| (hint.partition, hint.dots.clone()));
        let layout = Arc::new(std::sync::Mutex::new(Arc::clone(boot.view.layouts.newest())));
        Some(Box::new(DunlinProcess {
            disk: self.disk.clone(),
            reserve: reserve_for(boot.segment_bytes),
            space: DiskSpace::Available,
            recovered: tables.chain(hints).collect(),
            log: opened.log,
            node: Node::new(options, boot.view.clone(), opened.recovered),
            quotas: QuotaDriver::new(&boot.view, boot.seed),
            compaction: CompactionState::Idle,
            scrub: Scrubber::new(),
            opening,
            log_job: LogJobState::Idle,
            layout: Arc::clone(&layout),
            finder: KeyFinder::new(self.disk.clone(), opened.reader.clone()).with_placement(move |key| {
                let layout = layout.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
                layout.partition_keys.of(key, layout.partitioning)
            }),
            indexes: Vec::new(),
            reader: opened.reader,
            read_errors: self.read_errors.clone(),
            random: Random::from_seed(boot.boot_id),
        }))
    }

    fn crash(&mut self, random: &mut Random) {
        self.power_cycles += 1;
        self.disk.crash(random);
    }

    fn end_process(&mut self) {
        self.disk.end_process();
    }

    fn wipe(&mut self) {
        self.disk.wipe();
    }

    fn back_up(&mut self) -> bool {
        let target = SimDisk::default();
        let taken = back_up(&*self.disk, &target, &[], &mut |_| Ok(Linked::No)).is_ok();
        if taken {
            self.backup = Some(target);
        }
        taken
    }

    fn has_backup(&self) -> bool {
        self.backup.is_some()
    }

    fn restore(&mut self) -> bool {
        let Some(backup) = &self.backup else { return false };
        self.replace_disk(backup.copied());
        true
    }

    fn take_snapshot(&mut self) -> bool {
        self.snapshot = Some(self.disk.copied());
        true
    }

    fn roll_back(&mut self) {
        if let Some(snapshot) = &self.snapshot {
            self.replace_disk(snapshot.copied());
        }
    }

    fn corrupt(&mut self, random: &mut Random) -> bool {
        let names = self.disk.file_names();
        let Some(name) = random.pick(&names) else { return false };
        if random.clone().fork().fork().chance(FRACTION_OF_LOST_FILES) {
            return self.lose_file(name);
        }
        let known = last_record(&self.disk);
        let before = self.disk.contents(name).unwrap_or_default();
        let corrupted = self.corrupt_file(name, random);
        // Recovery cannot distinguish corruption of the last acknowledged batch from a torn write, and truncates the
        // log (docs/internals/corruption.md). The store makes no guarantee for this case, so undo the fault.
        if last_record(&self.disk) < known {
            self.disk.overwrite(name, 0, &before);
            return false;
        }
        corrupted
    }

    fn corrupt_sealed(&mut self, random: &mut Random) -> Vec<u32> {
        let is_sealed = |name: &&String| {
            let number = name.strip_prefix("segment-").and_then(|rest| rest.strip_suffix(".log"));
            let key_file = number.map(|number| format!("keys-{number}.idx"));
            name.ends_with(".idx") || key_file.is_some_and(|name| self.disk.contents(&name).is_some())
        };
        let names: Vec<String> = self.disk.file_names().iter().filter(is_sealed).cloned().collect();
        let mut corrupted = Vec::new();
        for _ in 0..random.between(1, 4) {
            let Some(name) = random.pick(&names) else { break };
            // The store rebuilds a key file from its segment. Records lost from a segment must come from other
            // replicas.
            let segment = name.replace("keys-", "segment-").replace(".idx", ".log");
            let name = if random.chance(0.8) { &segment } else { name };
            if self.corrupt_file(name, random) {
                let number = segment.trim_start_matches("segment-").trim_end_matches(".log");
                corrupted.push(u32::from_str_radix(number, 16).expect("segment names contain a hexadecimal number"));
            }
        }
        corrupted
    }

    fn verify_on_next_open(&mut self) {
        // This fails only if the marker exists or the disk is full. In the latter case, the scrubber finds the
        // corruption.
        let _ = self.disk.create(&FileName("needs-verification".into())).and_then(|_| self.disk.sync_dir());
    }

    fn stored_states(&self, partition: PartitionId, key: &Key, clock: DotSet) -> Option<Vec<StoredState>> {
        let Some(boot) = &self.last_boot else { return Some(Vec::new()) };
        stored_states(&self.disk, self.open_options(boot, Actor::from_random(0, boot.actor)), partition, key, clock)
    }

    fn limit_space(&mut self, writable_bytes: Option<u64>) {
        let reserve = self.last_boot.as_ref().map_or(0, |boot| reserve_for(boot.segment_bytes).bytes());
        self.capacity = writable_bytes.map_or(u64::MAX, |bytes| self.disk.used() + reserve + bytes);
        if !self.faults.full {
            self.disk.set_capacity(self.capacity);
        }
    }

    fn faults(&self) -> DiskFaults {
        self.faults
    }

    fn set_faults(&mut self, faults: DiskFaults) {
        if faults.full != self.faults.full {
            self.disk.set_capacity(if faults.full { self.disk.used() } else { self.capacity });
        }
        match faults.calls_until_power_loss {
            // Do not restore the power before the process exits, because a background job may still hold the error.
            _ if self.disk.is_powered_off() => {}
            Some(calls) => self.disk.cut_power_after(calls),
            None if self.faults.calls_until_power_loss.is_some() => self.disk.cut_power_after(u64::MAX),
            None => {}
        }
        if let Some(nth) = faults.failing_sync {
            self.disk.fail_sync(nth);
        }
        if let Some(nth) = faults.failing_directory_call {
            self.disk.fail_directory_call(nth);
        }
        *self.read_errors.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = faults.read_errors;
        // Do not arm the same failures again on a restored disk.
        self.faults = DiskFaults { failing_sync: None, failing_directory_call: None, ..faults };
    }

    fn arming(&self) -> Arming {
        if self.disk.has_pending_faults() { Arming::Armed } else { Arming::Safe }
    }

    fn is_powered_off(&self) -> bool {
        self.disk.is_powered_off()
    }

    fn clear_pending_faults(&mut self) {
        self.disk.clear_pending_faults();
    }
}

impl DunlinProcess {
    /// Runs a small step of merging, so that other events occur during a merge. An armed fault is meant for the log.
    fn merge_files(&self) {
        if !self.disk.has_pending_faults() {
            let options = MergeOptions { entries: 64, reserve_bytes: self.reserve.bytes() };
            // Errors affect only the speed of listings.
            let _ = self.finder.merge_files(&self.log.key_snapshot(), &self.indexes, options);
        }
    }
}

impl Process for DunlinProcess {
    fn handle(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        if let Input::View(view) = &input {
            *self.layout.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = Arc::clone(view.layouts.newest());
        }
        self.quotas.handle(
            now,
            input,
            &mut self.node,
            |prefixes| scan(now.wall, &self.log, &self.finder, prefixes),
            effects,
        );
    }

    fn save_change_log(&mut self) -> bool {
        self.node.stop().is_some_and(|contents| self.log.save_change_log(contents).is_ok())
    }

    fn deadline(&self) -> Time {
        self.node.deadline().min(self.quotas.deadline())
    }

    fn append(&mut self, records: &[Record]) -> AppendResult {
        self.log_job.catch_up(&mut self.log);
        let encoder = self.log.encoder();
        let records = Vec::from_iter(records.iter().map(|record| encoder.encode(record.clone())));
        match self.log.append_pending(&records) {
            Ok(locations) => AppendResult::Durable(locations),
            Err(AppendError::Full) => AppendResult::Full,
            Err(AppendError::Poisoned(_)) => AppendResult::Poisoned,
        }
    }

    fn actor(&self) -> Actor {
        self.log.actor()
    }

    fn last_sequence(&self) -> u64 {
        self.log.last_sequence().0
    }

    fn rotate_actor(&mut self, actor: Actor) -> RotationResult {
        match self.log.rotate_actor(actor) {
            Ok(()) => RotationResult::Rotated(self.log.actor()),
            Err(AppendError::Full) => RotationResult::Full,
            Err(AppendError::Poisoned(_)) => RotationResult::Poisoned,
        }
    }

    fn maintain(&mut self, seed: u64) -> JobStep {
        self.merge_files();
        // Log jobs run on their own thread in the runtime, so they interleave with compaction.
        let step = if seed.is_multiple_of(2) { self.log_job.step(&mut self.log) } else { None };
        let urgent_fraction = self.reserve.urgent_live_fraction(&*self.disk, self.space);
        let step = step.unwrap_or_else(|| self.compaction.step(&mut self.log, &self.node, seed, urgent_fraction));
        if let CompactionState::Copying(compaction) = &mut self.compaction {
            compaction.use_merged_files(self.finder.merged_files());
        }
        let is_stuck =
            matches!(step, JobStep::Finished(NO_CANDIDATE | ABANDONED)) && self.space != DiskSpace::Available;
        if is_stuck && matches!(self.log.seal_tail(), Err(AppendError::Poisoned(_))) {
            return JobStep::Poisoned;
        }
        step
    }

    fn scrub(&mut self) -> JobStep {
        self.scrub.step(&mut self.log, &self.reader, &self.node)
    }

    fn is_sealed(&self, segment: u32) -> bool {
        self.log.next_sealed_after(segment.saturating_sub(1)) == Some(segment)
    }

    fn scrub_rounds(&self) -> u64 {
        self.scrub.rounds()
    }

    fn rotation_reason(&self) -> Option<RotationReason> {
        match self.opening {
            OpenOutcome::NewActor { reason } => Some(reason),
            _ => None,
        }
    }

    fn was_reset(&self) -> bool {
        matches!(self.opening, OpenOutcome::NewActor { reason } if reason.resets_clocks())
    }

    fn has_quarantined_segment(&self) -> bool {
        self.disk.file_names().iter().any(|name| name.starts_with("corrupt-"))
    }

    fn read(&mut self, location: RecordLocation) -> Option<Record> {
        let fraction = *self.read_errors.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if self.random.chance(fraction) {
            return None;
        }
        self.reader.read(location).ok()
    }

    fn list(&mut self, query: &KeyQuery, partitions: &[PartitionId]) -> Option<KeyPage> {
        let fraction = *self.read_errors.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if self.random.chance(fraction) {
            return None;
        }
        let snapshot = self.log.key_snapshot();
        let wanted = |partition| partitions.contains(&partition);
        let mut indexes = Vec::new();
        let mut is_slow = false;
        // Queries meet indexes that are absent, partly built, complete or just removed.
        if query.examines_values() {
            let whole_value = Pointer::try_from(String::new()).expect("the empty pointer is valid");
            let ordered = query.order.as_ref().map(|order| order.field.clone());
            let compared = query.filter.as_ref().and_then(|filter| filter.conditions.first()?.field.clone());
            if self.random.chance(0.9) {
                indexes.push(IndexDefinition::new(Default::default(), ordered.or(compared).unwrap_or(whole_value)));
            }
            is_slow = self.random.chance(0.1);
            self.indexes.clone_from(&indexes);
            // An armed fault is meant for the log.
            let updates = if self.disk.has_pending_faults() { 0 } else { self.random.below(4) };
            for _ in 0..updates {
                drop(self.finder.update_indexes(&snapshot, &indexes, self.reserve.bytes()));
            }
        }
        self.merge_files();
        self.finder.page(&snapshot, Search { query, wanted: &wanted, indexes: &indexes, is_due: &|| is_slow }).ok()
    }

    fn space(&mut self) -> DiskSpace {
        self.space = self.disk.free_space().map_or(self.space, |(free, _)| self.reserve.space(free, self.space));
        self.space
    }

    fn take_recovered(&mut self) -> Vec<(PartitionId, DotSet)> {
        std::mem::take(&mut self.recovered)
    }

    fn hints(&mut self, targets: &BTreeSet<NodeId>) -> usize {
        let hints = self.node.status().hints;
        hints.iter().filter(|(target, _)| targets.contains(target)).map(|(_, (hints, _))| *hints as usize).sum()
    }

    fn replica_state(&self, partition: PartitionId) -> Option<ReplicaState> {
        let report = self.node.partition_report(partition)?;
        Some(ReplicaState {
            node: 0,
            clock_hash: report.clock.hash64(),
            complete: report.complete,
            data_hash: report.data_hash,
            residual_contexts: report.residual_contexts,
            keys: report.keys,
            register_entries: report.register_entries,
            gc_watermark: report.clock.gc_watermark(),
            // Provisional actors, whose epoch is unknown, are never collected.
            actors: report.clock.iter().filter(|(actor, _)| actor.epoch() < MAX_EPOCH).count(),
        })
    }

    fn clock(&self, partition: PartitionId) -> DotSet {
        self.node.partition_report(partition).map(|report| report.clock).unwrap_or_default()
    }

    fn is_complete(&mut self) -> bool {
        self.node.status().bootstrapping.is_empty() && self.has_all_votes()
    }

    fn is_disk_stalled(&mut self) -> bool {
        self.node.status().is_disk_stalled
    }

    fn has_all_votes(&self) -> bool {
        self.node.missing_votes() == 0
    }
}
