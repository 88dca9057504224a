//! The manifest: the store's actor, its live files, and how much of the log is known to be durable.

use super::envelope;
use super::location::Sequence;
use super::names::{manifest_name, new_manifest_name};
use super::sealed::SealedLog;
use crate::disk::files::remove_if_exists;
use crate::{Disk, DiskError, DiskErrorKind};
use dunlin_model::base::{ClusterVersion, VersionRange};
use dunlin_model::causal::{Actor, Intervals};
use serde::{Deserialize, Serialize};

const MAGIC: &[u8; 8] = b"DUNLINMF";
/// The format version of a manifest exceeds the cluster version of its store by this much.
const FORMAT_OFFSET: u32 = 1;

/// Size limit for a manifest. Enough for 250,000 sealed segments or a million ranges of lost records.
const MAX_MANIFEST_BYTES: usize = 16 << 20;

/// What a directory is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DirectoryKind {
    /// The data directory of a node.
    Live,
    /// A backup that no node has opened yet.
    Backup,
}

/// The point at which an append is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Durability {
    /// After `fdatasync`.
    #[default]
    Fsync,
    /// After the write reaches the page cache. It survives a process crash but not a machine crash.
    Os,
    /// After the write reaches a [`Disk`] in the memory of the process. Every start begins with an empty store.
    Memory,
}

impl Durability {
    /// Returns whether nodes with these two modes may belong to one cluster: both keep data in memory, or neither does.
    pub fn is_compatible_with(self, other: Durability) -> bool {
        (self == Durability::Memory) == (other == Durability::Memory)
    }
}

/// The state of a partition before its first record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum InitialState {
    /// Complete. Used for the nodes of a new cluster, which have no data to copy.
    Complete,
    /// The replica must copy its data from other replicas first (complete-replica rule).
    Bootstrapping,
}

/// Whether the last process closed the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Shutdown {
    /// The log is still open, or the process crashed.
    Open,
    /// The log was synced and closed.
    Clean,
}

/// The contents of the manifest file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// No file of the store has a newer format. It is stored as the format version, so that older binaries refuse the store.
    #[serde(skip)]
    pub(crate) version: ClusterVersion,
    pub(crate) actor: Actor,
    pub(crate) kind: DirectoryKind,
    /// Hash of the kernel boot id when the store was last opened.
    pub(crate) boot: u64,
    pub(crate) shutdown: Shutdown,
    /// The state of partitions that have no record yet.
    pub(crate) initial_state: InitialState,
    pub(crate) durability: Durability,
    /// All records up to this one were durable when the manifest was written.
    pub(crate) durable: Sequence,
    /// The newest segment that may hold acknowledged records, or 0.
    pub(crate) newest: u32,
    /// Inclusive ranges of sequence numbers that an earlier recovery recorded as lost.
    pub(crate) lost: Vec<(u64, u64)>,
    /// The sealed segments, which recovery does not scan.
    pub(crate) sealed: SealedLog,
}

/// The result of reading the manifest.
#[derive(Debug)]
pub(crate) enum ManifestState {
    Absent,
    Corrupt,
    UnknownFormat(u32),
    Known(Box<Manifest>),
}

impl ManifestState {
    pub(crate) fn known(&self) -> Option<&Manifest> {
        if let ManifestState::Known(manifest) = self { Some(manifest) } else { None }
    }
}

impl Manifest {
    /// Reads the manifest. Only I/O failures are returned as errors.
    pub(crate) fn read<D: Disk>(disk: &D) -> Result<ManifestState, DiskError> {
        let file = match disk.open(&manifest_name()) {
            Ok(file) => file,
            Err(error) if error.kind == DiskErrorKind::NotFound => return Ok(ManifestState::Absent),
            Err(error) => return Err(error),
        };
        Ok(Self::decode(&disk.read_at(&file, 0, MAX_MANIFEST_BYTES)?))
    }

    /// Atomically and durably replaces the manifest. After a `Full` error the old manifest is still in place.
    pub(crate) fn replace<D: Disk>(&self, disk: &D) -> Result<(), DiskError> {
        remove_if_exists(disk, &new_manifest_name())?;
        let file = disk.create(&new_manifest_name())?;
        disk.write_at(&file, 0, &self.encode())?;
        disk.sync(&file)?;
        disk.rename(&new_manifest_name(), &manifest_name())?;
        // Some file systems report a full disk only here. Either manifest may survive a crash now, so this must not be
        // reported as `Full`.
        disk.sync_dir().map_err(|error| DiskError { kind: DiskErrorKind::Failed, ..error })
    }

    /// Returns the sequence numbers recorded as lost.
    pub(crate) fn lost_sequences(&self) -> Intervals {
        let mut lost = Intervals::default();
        for (from, to) in &self.lost {
            lost.insert_range(*from, *to);
        }
        lost
    }

    fn encode(&self) -> Vec<u8> {
        let payload = rmp_serde::to_vec(self).expect("a manifest is always serializable");
        envelope::encode(MAGIC, u32::from(self.version.0) + FORMAT_OFFSET, &payload)
    }

    fn decode(bytes: &[u8]) -> ManifestState {
        let Some(envelope) = envelope::decode(MAGIC, bytes) else { return ManifestState::Corrupt };
        let readable = VersionRange { oldest: ClusterVersion::FIRST, ..VersionRange::SUPPORTED };
        let Some(version) = readable.iter().find(|version| u32::from(version.0) + FORMAT_OFFSET == envelope.format)
        else {
            return ManifestState::UnknownFormat(envelope.format);
        };
        rmp_serde::from_slice(envelope.payload)
            .map_or(ManifestState::Corrupt, |manifest| ManifestState::Known(Box::new(Manifest { version, ..manifest })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FaultyDisk;
    use crate::format::sealed::{CheckpointStamp, KeyFileStamp, SealedSegment};

    fn manifest() -> Manifest {
        Manifest {
            version: ClusterVersion::FIRST,
            actor: Actor(1 << 63),
            kind: DirectoryKind::Live,
            boot: 6,
            shutdown: Shutdown::Clean,
            initial_state: InitialState::Complete,
            durability: Durability::Fsync,
            durable: Sequence(77),
            newest: 3,
            lost: vec![(4, 5)],
            sealed: SealedLog {
                through: Sequence(60),
                first_tail: 3,
                segments: vec![SealedSegment {
                    segment: 2,
                    generation: 1 << 50,
                    end: 4096,
                    sequences: Some((Sequence(1), Sequence(60))),
                    records: 58,
                    bytes: 4000,
                    key_file: KeyFileStamp { entries: 50, bytes: 900, checksum: 7 },
                    data_key: 2,
                }],
                checkpoint: Some(CheckpointStamp { sequence: Sequence(60), checksum: 9, data_key: 0 }),
            },
        }
    }

    #[test]
    fn full_disk_after_rename_is_reported_as_failure() {
        let disk = FaultyDisk::default();
        disk.intercept(|operation, _| (operation == "sync_dir").then_some(DiskErrorKind::Full));
        assert_eq!(manifest().replace(&disk).map_err(|error| error.kind), Err(DiskErrorKind::Failed));
        assert!(disk.inner().contents().contains_key(&manifest_name()));
    }

    #[test]
    fn manifest_round_trips_and_detects_every_bit_flip() {
        let manifest = manifest();
        let bytes = manifest.encode();
        assert!(matches!(Manifest::decode(&bytes), ManifestState::Known(known) if *known == manifest));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(Manifest::decode(&flipped), ManifestState::Corrupt), "bit {bit}");
        }
    }

    #[test]
    fn unknown_format_is_not_reported_as_corruption() {
        let bytes = envelope::encode(MAGIC, 99, &[]);
        assert!(matches!(Manifest::decode(&bytes), ManifestState::UnknownFormat(99)));
    }
}
