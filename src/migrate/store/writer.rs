//! Appends the converted records to a new store.

use super::manifest::{InitialState, Manifest};
use crate::{MigrateError, Options, TARGET_VERSION};
use dunlin_model::base::{Key, NodeVersions};
use dunlin_store::{CodecOptions, Compression, CompressionChoice, Disk, Log, OpenOptions, PendingRecord, Record};
use std::sync::{Arc, Mutex, PoisonError};

/// Records are appended and synced once they have this many bytes.
const BATCH_BYTES: usize = 4 << 20;

/// The size that a record counts toward [`BATCH_BYTES`] besides its values.
const RECORD_OVERHEAD_BYTES: usize = 256;

/// A new store.
pub(super) struct Writer<D: Disk> {
    log: Log<D>,
    compression: Arc<NextCompression>,
    batch: Vec<PendingRecord>,
    batch_bytes: usize,
    max_batch_bytes: usize,
}

/// The compression of the next record. Each keeps its own, so that the new store is as large as the old one.
#[derive(Debug, Default)]
struct NextCompression(Mutex<Compression>);

impl CompressionChoice for NextCompression {
    fn of(&self, _: Option<&Key>) -> Compression {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<D: Disk> Writer<D> {
    /// Creates a store with the actor and the initial state of `old`.
    pub(super) fn create(disk: &Arc<D>, old: &Manifest, options: &Options) -> Result<Self, MigrateError> {
        let compression = Arc::new(NextCompression::default());
        let codec = CodecOptions {
            compression: Arc::<NextCompression>::clone(&compression),
            encryption: options.encryption.clone(),
            versions: NodeVersions::at(TARGET_VERSION),
        };
        let initial_state = match old.initial_state {
            InitialState::Complete => dunlin_store::InitialState::Complete,
            InitialState::Bootstrapping => dunlin_store::InitialState::Bootstrapping,
        };
        let defaults = OpenOptions::new(old.actor, options.segment_bytes);
        let opened = dunlin_store::open(Arc::clone(disk), OpenOptions { initial_state, codec, ..defaults })?;
        let mut log = opened.log;
        // The node takes a new actor when it starts, which is provisional only if this one is.
        log.rotate_actor(old.actor)?;
        // A batch that does not fit into the rest of a segment wastes that space.
        let max_batch_bytes = BATCH_BYTES.min(options.segment_bytes as usize / 16);
        Ok(Writer { log, compression, batch: Vec::new(), batch_bytes: 0, max_batch_bytes })
    }

    pub(super) fn push(&mut self, record: Record, compression: Compression) -> Result<(), MigrateError> {
        let values: usize = record.body.versions().iter().map(|version| version.content.bytes()).sum();
        self.batch_bytes += values + RECORD_OVERHEAD_BYTES;
        *self.compression.0.lock().unwrap_or_else(PoisonError::into_inner) = compression;
        self.batch.push(self.log.encoder().encode(record));
        if self.batch_bytes >= self.max_batch_bytes { self.flush() } else { Ok(()) }
    }

    /// Makes all records durable, and returns the log.
    pub(super) fn finish(mut self) -> Result<Log<D>, MigrateError> {
        self.flush()?;
        Ok(self.log)
    }

    fn flush(&mut self) -> Result<(), MigrateError> {
        self.log.append_pending(&self.batch)?;
        self.batch.clear();
        self.batch_bytes = 0;
        Ok(())
    }
}
