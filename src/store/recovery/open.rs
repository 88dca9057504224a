//! The entry point for opening a data directory.

use super::directory_scan::DirectoryScan;
use super::error::RecoveryError;
use super::plan::{RecoveryPlan, VerifyLevel};
use super::recovered::{OpenOutcome, Recovered};
use super::replay::Recovery;
use crate::cipher::DataKeys;
use crate::codec::Codec;
use crate::disk::reserve::Reserve;
use crate::format::manifest::{DirectoryKind, Manifest, ManifestState, Shutdown};
use crate::format::names::manifest_name;
use crate::{AppendError, CodecOptions, Disk, DiskErrorKind, Durability, InitialState, Log, OpenError, Reader};
use dunlin_model::causal::Actor;
use std::sync::Arc;

/// Options for [`open`].
#[derive(Debug, Clone)]
pub struct OpenOptions {
    /// A randomly generated actor, used if the store needs a new one. It is made provisional if the directory may be
    /// out of date with the actor GC epoch. With [`Durability::Memory`], that is left to the caller.
    pub fresh_actor: Actor,
    /// The size of a new segment in bytes. A larger batch gets a segment of its own.
    pub segment_bytes: u32,
    /// The free space to keep. It makes segments smaller if it is small, or if the disk is almost full.
    pub reserve: Reserve,
    /// The point at which appends are acknowledged.
    pub durability: Durability,
    /// Hash of the kernel boot id. Distinguishes a process restart from a reboot.
    pub boot: u64,
    /// The initial state of the partitions of a new store. A `genesis` file in the directory overrides it with
    /// `Complete`.
    pub initial_state: InitialState,
    /// Compression and encryption settings.
    pub codec: CodecOptions,
}

impl OpenOptions {
    /// Returns the options of a store that syncs every append, starts with complete partitions, and neither compresses
    /// nor encrypts. The boot id is a constant, so set it if the store can outlive a reboot.
    pub fn new(fresh_actor: Actor, segment_bytes: u32) -> Self {
        let durability = Durability::Fsync;
        let initial_state = InitialState::Complete;
        Self {
            fresh_actor,
            segment_bytes,
            reserve: Reserve::default(),
            durability,
            boot: 1,
            initial_state,
            codec: CodecOptions::default(),
        }
    }
}

/// An open store.
pub struct Opened<D: Disk> {
    /// The single writer.
    pub log: Log<D>,
    /// A reader that can be cloned and shared between threads.
    pub reader: Reader<D>,
    /// The recovered in-memory state.
    pub recovered: Recovered,
}

impl<D: Disk> Opened<D> {
    /// Durably switches to the unused actor `fresh`, unless recovery has already taken a new one.
    ///
    /// A node must call this before it allocates a dot. The store has no dot counters, because an intact directory may
    /// be an old snapshot, and its actor may have allocated more dots since (unique-dot rule).
    pub fn renew_actor(mut self, fresh: Actor) -> Result<Self, OpenError> {
        // The file names the previous actor, so it is ignored after a repair and by every later run (continuation rule).
        self.recovered.change_log = self.log.take_change_log();
        if self.recovered.outcome != OpenOutcome::SameActor {
            return Ok(self);
        }
        self.recovered.actor = if self.recovered.actor.is_provisional() { fresh.provisional() } else { fresh };
        self.log.rotate_actor(self.recovered.actor).map_err(AppendError::into_disk_error)?;

        Ok(self)
    }
}

/// Fails if the store has formats that this binary does not know. Changes nothing, and leaves other errors to [`open`].
pub fn check_format<D: Disk>(disk: &D) -> Result<(), OpenError> {
    match Manifest::read(disk) {
        Ok(ManifestState::UnknownFormat(format)) => Err(OpenError::UnknownFormat { file: manifest_name().0, format }),
        _ => Ok(()),
    }
}

/// Locks the directory and recovers its state. Everything returned is durable.
pub fn open<D: Disk>(disk: Arc<D>, options: OpenOptions) -> Result<Opened<D>, OpenError> {
    disk.lock().map_err(|error| match error.kind {
        DiskErrorKind::Locked => OpenError::Locked,
        _ => error.into(),
    })?;
    let attempts = Attempts { disk, options };
    let mut level = VerifyLevel::Minimal;
    loop {
        match attempts.attempt(level) {
            Ok(opened) => return Ok(opened),
            Err(RecoveryError::Retry(higher, _)) if higher > level => level = higher,
            Err(RecoveryError::Retry(_, error) | RecoveryError::Failed(error)) => return Err(error),
        }
    }
}

/// The inputs shared by all recovery attempts. An attempt that finds corruption is repeated at a higher level.
struct Attempts<D: Disk> {
    disk: Arc<D>,
    options: OpenOptions,
}

impl<D: Disk> Attempts<D> {
    /// Runs one attempt. An abandoned attempt leaves the directory in a state that a crash could also have left.
    fn attempt(&self, level: VerifyLevel) -> Result<Opened<D>, RecoveryError> {
        let dir_scan = DirectoryScan::take(&*self.disk)?;
        let CodecOptions { compression, encryption, .. } = &self.options.codec;
        let keys = DataKeys::open(&*self.disk, encryption.as_ref(), &dir_scan.data_keys())?;

        let plan = RecoveryPlan::new(&dir_scan, self.options.boot, level);
        let manifest = next_manifest(&self.options, &dir_scan, &plan);
        let codec = Arc::new(Codec::new(compression.clone(), keys));
        Recovery::begin(self.disk.clone(), &self.options, manifest, dir_scan, plan, level, &codec)?.run()
    }
}

/// Builds the manifest that the opened store will use.
fn next_manifest(options: &OpenOptions, dir_scan: &DirectoryScan, plan: &RecoveryPlan) -> Manifest {
    let known = dir_scan.manifest.known();
    let found = dir_scan.segments.keys().chain(&dir_scan.bad_headers).max().copied().unwrap_or(0);
    let newest = if plan.has_manifest { known.map_or(0, |manifest| manifest.newest) } else { found };
    let initial_state = match plan.outcome {
        OpenOutcome::New if dir_scan.genesis => InitialState::Complete,
        OpenOutcome::New => options.initial_state,
        OpenOutcome::NewActor { reason } if reason.requires_bootstrap() && !plan.has_intact_partitions() => {
            InitialState::Bootstrapping
        }
        _ => known.map_or(InitialState::Bootstrapping, |manifest| manifest.initial_state),
    };
    let actor = match (plan.outcome, known) {
        (OpenOutcome::SameActor, Some(manifest)) => manifest.actor,
        // An empty store in memory says nothing about the layouts on disk. The caller knows whether they are intact.
        _ if options.durability == Durability::Memory => options.fresh_actor,
        (outcome, known) if is_gc_epoch_current(outcome, initial_state, known) => options.fresh_actor,
        _ => options.fresh_actor.provisional(),
    };
    Manifest {
        version: options.codec.versions.written().max(known.map(|manifest| manifest.version).unwrap_or_default()),
        actor,
        kind: DirectoryKind::Live,
        boot: options.boot,
        shutdown: Shutdown::Open,
        initial_state,
        durability: options.durability,
        durable: plan.durable,
        newest,
        lost: plan.lost.ranges().collect(),
        sealed: plan.sealed.clone(),
    }
}

/// Returns whether the actor GC epoch that the caller found on disk is current. It may be stale for a node that joins
/// an existing cluster, for a backup, and for a store whose actor is still provisional.
fn is_gc_epoch_current(outcome: OpenOutcome, initial_state: InitialState, known: Option<&Manifest>) -> bool {
    match outcome {
        OpenOutcome::New => initial_state == InitialState::Complete,
        OpenOutcome::SameActor => true,
        OpenOutcome::NewActor { .. } => {
            known.is_some_and(|manifest| manifest.kind == DirectoryKind::Live && !manifest.actor.is_provisional())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::names::{key_file_name, poison_marker_name, segment_name};
    use crate::format::sealed::SealedLog;
    use crate::log::jobs::MAX_UNSEALED;
    use crate::segment::frame::EncodedRecord;
    use crate::segment::header::{Origin, SegmentHeader};
    use crate::{Body, FindingKind, MemoryDisk, Record, RotationReason, Sequence};
    use crate::{FileName, InspectDepth, Linked, back_up, inspect};
    use dunlin_model::base::{HybridTime, Key};
    use dunlin_model::causal::{Content, Dot, DotSet, Object, Version, WriteMode};
    use dunlin_model::ring::PartitionId;

    fn options(actor: u64) -> OpenOptions {
        OpenOptions::new(Actor(actor), 1 << 16)
    }

    fn put(key: &str, counter: u64, superseded: u64) -> Record {
        let dot = Dot { actor: Actor(7), counter };
        let value = vec![counter as u8; 9].into();
        let content = Content {
            value,
            content_type: String::new(),
            metadata: vec![],
            written_at: HybridTime(0),
            expires_at: None,
            mode: WriteMode::WithContext,
            chunks: None,
        };
        let object = Object { versions: [Version { dot, content: content.into() }].into(), residual: DotSet::EMPTY };
        let dots = (superseded..=counter).map(|counter| Dot { actor: Actor(7), counter }).collect();
        let key = Key::new(key).unwrap();
        Record { partition: PartitionId(0), body: Body::Object { key, object, dots } }
    }

    /// Writes an older record of a key after a newer one, as compaction can, and checks that the newer one wins.
    #[test]
    fn highest_sequence_wins_regardless_of_disk_position() {
        let disk = Arc::new(MemoryDisk::default());
        let Opened { mut log, reader, .. } = open(disk.clone(), options(7)).unwrap();
        let entries = [(2, put("a", 2, 1)), (1, put("a", 1, 1)), (3, put("b", 3, 3))];
        let codec = reader.codec().clone();
        let entries: Vec<EncodedRecord> =
            entries.iter().map(|(at, record)| EncodedRecord::of(&codec, Sequence(*at), record)).collect();
        log.write_encoded(&entries).unwrap();
        log.close().unwrap();
        let store = open(disk, options(8)).unwrap();
        assert_eq!(store.recovered.outcome, OpenOutcome::SameActor);
        let table = &store.recovered.tables[&PartitionId(0)];
        let key = Key::new("a").unwrap();
        let locations: Vec<_> = table.index.candidates(key.hash64()).collect();
        assert_eq!(locations.len(), 1);
        assert_eq!(store.reader.read(locations[0]).unwrap(), put("a", 2, 1));
    }

    /// A store mistaken for new would be complete, and its "not found" responses would count toward read quorums.
    #[test]
    fn directory_with_only_key_files_or_a_checkpoint_is_not_new() {
        for left in [".idx", "checkpoint-"] {
            let disk = Arc::new(MemoryDisk::default());
            let mut log = open(disk.clone(), OpenOptions { segment_bytes: 4096, ..options(7) }).unwrap().log;
            (1..200).for_each(|counter| drop(log.append(&[put("a", counter, counter)]).unwrap()));
            log.run_jobs().unwrap();
            log.close().unwrap();
            let lost = disk.list().unwrap().into_iter().filter(|name| !name.0.contains(left));
            lost.for_each(|name| disk.remove(&name).unwrap());
            let recovered = open(disk, options(8)).unwrap().recovered;
            assert_eq!(recovered.outcome, OpenOutcome::NewActor { reason: RotationReason::ManifestLost }, "{left}");
            assert!(!recovered.complete_by_default, "{left}");
        }
    }

    #[test]
    fn bootstrapping_store_starts_with_a_provisional_actor() {
        let actor = |initial_state| {
            let options = OpenOptions { initial_state, ..options(7) };
            open(Arc::new(MemoryDisk::default()), options).unwrap().recovered.actor
        };
        assert_eq!(
            (actor(InitialState::Complete), actor(InitialState::Bootstrapping)),
            (Actor(7), Actor(7).provisional())
        );
    }

    /// The clocks may come from a backup until the node has bootstrapped and rotated its actor.
    #[test]
    fn actor_stays_provisional_across_restarts_until_rotated() {
        let disk = Arc::new(MemoryDisk::default());
        let unsynced = |actor, boot| OpenOptions {
            initial_state: InitialState::Bootstrapping,
            durability: Durability::Os,
            boot,
            ..options(actor)
        };
        let opened = |actor, boot| open(disk.clone(), unsynced(actor, boot)).unwrap();
        let lost = OpenOutcome::NewActor { reason: RotationReason::MachineRestart };
        assert_eq!(opened(7, 1).recovered.actor, Actor(7).provisional());
        let Opened { mut log, recovered, .. } = opened(8, 2);
        assert_eq!((recovered.outcome, recovered.actor), (lost, Actor(8).provisional()));
        log.rotate_actor(Actor(9)).unwrap();
        drop(log);
        let recovered = opened(10, 3).recovered;
        assert_eq!((recovered.outcome, recovered.actor), (lost, Actor(10)));
    }

    #[test]
    fn renewed_actor_is_durable_and_starts_new_counters() {
        let disk = Arc::new(MemoryDisk::default());
        let mut log = open(disk.clone(), options(7)).unwrap().log;
        log.append(&[put("a", 1, 1)]).unwrap();
        log.close().unwrap();
        let renewed = open(disk.clone(), options(8)).unwrap().renew_actor(Actor(8)).unwrap().recovered;
        for recovered in [renewed, open(disk, options(9)).unwrap().recovered] {
            let table = &recovered.tables[&PartitionId(0)];
            assert_eq!((recovered.actor, table.complete), (Actor(8), true));
        }
    }

    #[test]
    fn oversized_batch_gets_its_own_segment() {
        let disk = Arc::new(MemoryDisk::default());
        let mut store = open(disk.clone(), options(7)).unwrap();
        let batch: Vec<Record> = (1..2000).map(|counter| put(&format!("key {counter}"), counter, counter)).collect();
        let locations = store.log.append(&batch).unwrap();
        assert!(locations.iter().all(|(location, _)| location.segment == 1));
        store.log.append(&batch[..100]).unwrap();
        assert_eq!(store.log.writer().active_segment(), 2);
        store.log.close().unwrap();
        let store = open(disk, options(8)).unwrap();
        assert_eq!(store.recovered.tables[&PartitionId(0)].index.len(), 1999);
    }

    /// Builds a cleanly closed store with several sealed segments and returns its recovered state.
    fn sealed_store() -> (Arc<MemoryDisk>, Recovered) {
        let disk = Arc::new(MemoryDisk::default());
        let small = OpenOptions { segment_bytes: 4096, ..options(7) };
        let mut store = open(disk.clone(), small).unwrap();
        for counter in 1..300 {
            store.log.append(&[put(&format!("key {}", counter % 70), counter, counter)]).unwrap();
            store.log.run_jobs().unwrap();
        }
        store.log.close().unwrap();
        let recovered = open(disk.clone(), options(8)).unwrap().recovered;
        assert_eq!((recovered.outcome, &recovered.findings), (OpenOutcome::SameActor, &vec![]));
        (disk, recovered)
    }

    fn manifest_of(disk: &MemoryDisk) -> Manifest {
        let ManifestState::Known(manifest) = Manifest::read(disk).unwrap() else { panic!("manifest is unreadable") };
        *manifest
    }

    #[test]
    fn unsealed_segments_are_scanned_and_sealed() {
        let (disk, before) = sealed_store();
        let sealed = manifest_of(&disk).sealed.segments.len();
        assert!(sealed > 4, "{sealed}");
        // Pretend that no segment was ever sealed.
        Manifest { sealed: SealedLog::default(), ..manifest_of(&disk) }.replace(&*disk).unwrap();
        let scanned = open(disk.clone(), options(9)).unwrap().recovered;
        assert_eq!((scanned.outcome, scanned.findings), (OpenOutcome::SameActor, vec![]));
        let (scanned, before) = (&scanned.tables[&PartitionId(0)], &before.tables[&PartitionId(0)]);
        assert_eq!((&scanned.index, &scanned.clock, scanned.hash), (&before.index, &before.clock, before.hash));
        assert_eq!(manifest_of(&disk).sealed.segments.len(), sealed - MAX_UNSEALED);
    }

    #[test]
    fn segments_not_in_the_manifest_are_deleted() {
        let (disk, _) = sealed_store();
        let mut manifest = manifest_of(&disk);
        let number = manifest.sealed.first_tail + 7;
        // Create an unlisted segment below the tail and a compaction output that was never installed.
        let listed = disk.open(&segment_name(2)).unwrap();
        let header = disk.read_at(&listed, 0, 64).unwrap();
        let header = SegmentHeader::decode(&header, 2).unwrap();
        let output = SegmentHeader { segment: number, origin: Origin::Compacted, ..header };
        disk.write_at(&disk.create(&segment_name(number)).unwrap(), 0, &output.encode()).unwrap();
        manifest.sealed.segments.retain(|sealed| sealed.segment != 2);
        manifest.replace(&*disk).unwrap();
        let recovered = open(disk.clone(), options(9)).unwrap().recovered;
        assert_eq!(recovered.outcome, OpenOutcome::SameActor);
        let obsolete: Vec<u32> = recovered.findings.iter().map(|finding| finding.segment).collect();
        assert_eq!(obsolete, [2, number]);
        assert!(recovered.findings.iter().all(|finding| finding.kind == FindingKind::ObsoleteSegment));
        for segment in obsolete {
            assert!(disk.open(&segment_name(segment)).is_err());
        }
        assert!(disk.open(&key_file_name(2)).is_err());
    }

    #[test]
    fn corrupt_record_is_handled_by_the_recovery_after_a_failed_read() {
        let (disk, _) = sealed_store();
        let store = open(disk.clone(), options(9)).unwrap();
        let key = Key::new("key 3").unwrap();
        let location = store.recovered.tables[&PartitionId(0)].index.candidates(key.hash64()).next().unwrap();
        let file = disk.open(&segment_name(location.segment)).unwrap();
        disk.write_at(&file, u64::from(location.offset) + 40, &[0xff; 3]).unwrap();
        assert_eq!(open(disk.clone(), options(10)).unwrap().recovered.outcome, OpenOutcome::SameActor);
        assert!(store.reader.read(location).is_err());
        let recovered = open(disk.clone(), options(11)).unwrap().recovered;
        assert_eq!(recovered.outcome, OpenOutcome::NewActor { reason: RotationReason::Corruption });
        let older = recovered.tables[&PartitionId(0)].index.candidates(key.hash64()).next().unwrap();
        assert_ne!(older, location);
        assert_eq!(open(disk, options(12)).unwrap().recovered.outcome, OpenOutcome::SameActor);
    }

    #[test]
    fn segment_with_unknown_format_is_refused_without_poisoning() {
        let disk = Arc::new(MemoryDisk::default());
        let mut store = open(disk.clone(), options(7)).unwrap();
        store.log.append(&[put("a", 1, 1)]).unwrap();
        store.log.close().unwrap();
        let file = disk.open(&segment_name(1)).unwrap();
        let mut header = disk.read_at(&file, 0, 60).unwrap();
        header[8] = 9;
        header.extend(crc32c::crc32c(&header).to_le_bytes());
        disk.write_at(&file, 0, &header).unwrap();
        let refused = OpenError::UnknownFormat { file: "segment-00000001.log".into(), format: 9 };
        assert_eq!(open(disk.clone(), options(8)).err(), Some(refused));
        assert!(disk.open(&poison_marker_name()).is_err());
    }

    #[test]
    fn pre_release_directory_is_refused_and_left_unchanged() {
        let mut header = b"DUNLINSG\x01\0\0\0\x01".to_vec();
        header.resize(60, 0);
        header.extend(crc32c::crc32c(&header).to_le_bytes());
        // The old manifest is enough to refuse the directory, and so is an old segment without it.
        for (name, bytes) in [("identity", &b"DUNLINID"[..]), ("identity.new", b""), ("segment-00000001.log", &header)]
        {
            let disk = Arc::new(MemoryDisk::default());
            disk.write_at(&disk.create(&FileName(name.into())).unwrap(), 0, bytes).unwrap();
            let before = disk.contents();
            assert_eq!(open(disk.clone(), options(7)).err(), Some(OpenError::PreReleaseFormat), "{name}");
            assert_eq!(inspect(&disk, InspectDepth::Records).err(), Some(OpenError::PreReleaseFormat), "{name}");
            assert!(back_up(&*disk, &MemoryDisk::default(), &[], &mut |_| Ok(Linked::No)).is_err(), "{name}");
            assert_eq!(disk.contents(), before, "{name}");
        }
    }
}
