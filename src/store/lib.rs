//! The log-structured storage engine of one data directory.
//!
//! Records are appended to segment files, and an in-memory index maps each key to its newest record. The store is
//! generic over a [`Disk`], starts no threads and has no knowledge of other nodes.
//!
//! The durable records always form a prefix of the log. Under [`Durability::Fsync`] an acknowledged append survives
//! any crash, and recovery never returns a record without first making it durable.
//!
//! Each module depends only on those listed before it:
//!
//! | Module | Contents |
//! |---|---|
//! | `disk` | The file system interface, and the [`Reserve`] of free space |
//! | `format` | Records, the manifest, the checkpoint, file names |
//! | `memory` | A file system in memory: [`MemoryDisk`] |
//! | `cipher`, `codec` | Encryption and compression |
//! | `key_file`, `segment` | The two kinds of data file, and the [`Reader`] |
//! | `merged` | The key files of many segments in a few [`MergedFiles`] |
//! | `index_file` | The files of value indexes, and the definitions that they cover |
//! | `index` | The in-memory [`PartitionTable`] |
//! | `compaction`, `listing`, `scrub` | Work on sealed segments that can run on other threads |
//! | `log` | The write path: [`Log`] |
//! | `recovery` | [`open`] |
//! | `inspect`, `backup` | Tools that read a directory without opening it |

mod backup;
mod cipher;
mod codec;
mod compaction;
mod disk;
mod format;
mod index;
mod index_file;
mod inspect;
mod key_file;
mod listing;
mod log;
mod memory;
mod merged;
mod recovery;
mod scrub;
mod segment;

pub use backup::{BackupError, BackupSummary, Linked, back_up};
pub use cipher::{ArchiveCipher, Encryption, SecretKey};
pub use codec::{CodecOptions, Compression, CompressionChoice, CompressionRules, PackedRecord, RawFrame, RawReader};
pub use compaction::{
    Compaction, CompactionError, CompactionOptions, DEFAULT_LIVE_FRACTION, MAX_COMPACTION_KEY_FILES, Progress,
    RecordRef,
};
pub use disk::reserve::{DiskSpace, Reserve};
pub use disk::{Disk, DiskError, DiskErrorKind, FileName};
pub use format::envelope::{Envelope, decode as decode_envelope};
pub use format::error::{OpenError, ReadError};
pub use format::finding::{Finding, FindingKind};
pub use format::location::{LostRecord, RecordLocation, RecordOwner, Relocation, Sequence};
pub use format::manifest::{Durability, InitialState};
pub use format::names::{is_segment_file, is_store_file};
pub use format::partition_meta::apply_to_vote;
pub use format::record::{Body, HintBody, Record};
pub use index::hash_index::Index;
pub use index::internal::{InternalKeys, KeySet};
pub use index::recent::RecentDots;
pub use index::table::{PartitionTable, PreviousEntry, ResidualContext};
pub use inspect::audit::Inconsistency;
pub use inspect::{
    Closed, InspectDepth, InspectedManifest, InspectedSealed, InspectedSegment, Inspection, LockedFiles, RecordCounts,
    inspect, inspect_encrypted,
};
pub use key_file::NewestEntry;
pub use listing::{
    Candidate, CopyDetail, CopyRequest, FieldOrder, IndexStatus, KeyCopy, KeyFinder, KeyPage, KeyQuery, KeySnapshot,
    ListError, MAX_OPEN_KEY_FILES, PageEnd, Search, indexes_of, is_opaque,
};
pub use log::Log;
pub use log::directory::AppendError;
pub use log::jobs::Job;
pub use log::pending::{PendingRecord, RecordEncoder};
#[cfg(test)]
pub(crate) use memory::tests::FaultyDisk;
pub use memory::{MemoryDisk, MemoryFile};
pub use merged::{MergeError, MergeOptions, MergedFiles};
pub use recovery::open::{OpenOptions, Opened, check_format, open};
pub use recovery::recovered::{OpenOutcome, Recovered, RecoveredHint, RotationReason};
pub use scrub::segment_scrub::{CorruptRecords, ScrubProgress, SegmentScrub};
pub use segment::reader::{DEFAULT_OPEN_SEGMENTS, Reader};
