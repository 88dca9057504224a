//! The in-memory key entries of an unsealed segment.

use super::chunk::Chunk;
use super::cursor::Blocks;
use super::layout::FileKind;
use super::{KeyCursor, KeyEntry, Merge};
use crate::Disk;
use crate::cipher::SegmentKey;
use dunlin_model::base::Span;
use std::sync::{Arc, OnceLock};

/// Number of buffered entries that are packed into one chunk. A listing searches every chunk, of which a
/// 64 MiB segment has up to about 200.
const CHUNK_ENTRIES: usize = 2048;

/// Number of buffered entries that become immutable together, so that snapshots can share them.
const BATCH_ENTRIES: usize = 128;

/// Total key size at which a chunk is packed early.
const CHUNK_KEY_BYTES: usize = 256 << 10;

/// Panic message for reads from in-memory chunks, which cannot fail.
const INFALLIBLE_READ: &str = "in-memory chunks are always readable";

/// Collects the key entries of one segment. Clones copy fewer than [`BATCH_ENTRIES`] entries, and share the rest.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeyRun {
    kind: FileKind,
    segment: u32,
    generation: u64,
    segment_key: SegmentKey,
    closed: Vec<Arc<Chunk>>,
    batches: Vec<Arc<Batch>>,
    open: Vec<KeyEntry>,
    open_key_bytes: usize,
    len: usize,
}

/// Entries that are not part of a full chunk yet. The first reader sorts them, so appends do not pay for that.
#[derive(Debug)]
struct Batch {
    entries: Vec<KeyEntry>,
    sorted: OnceLock<Arc<Chunk>>,
}

impl KeyRun {
    /// Creates an empty run for a segment.
    pub(crate) fn new(segment: u32, generation: u64, segment_key: SegmentKey) -> KeyRun {
        KeyRun { segment, generation, segment_key, ..KeyRun::default() }
    }

    /// Makes [`write_index_file`](super::write_index_file) store the run as the index file with this stamp.
    pub(crate) fn into_index(self, stamp: u64) -> KeyRun {
        KeyRun { kind: FileKind::Index, generation: stamp, ..self }
    }

    pub(super) fn kind(&self) -> FileKind {
        self.kind
    }

    /// Returns the number of packed chunks.
    pub(crate) fn chunks(&self) -> usize {
        self.closed.len()
    }

    pub(crate) fn segment(&self) -> u32 {
        self.segment
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the data key of the segment and its key file.
    pub(crate) fn segment_key(&self) -> &SegmentKey {
        &self.segment_key
    }

    /// Returns the number of entries.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Adds an entry. Entries may arrive in any order.
    pub(crate) fn push(&mut self, entry: KeyEntry) {
        self.len += 1;
        self.open_key_bytes += entry.key.as_bytes().len();
        self.open.push(entry);
        let buffered = self.batches.len() * BATCH_ENTRIES + self.open.len();
        if buffered >= CHUNK_ENTRIES || self.open_key_bytes >= CHUNK_KEY_BYTES {
            let entries = self.batches.iter().flat_map(|batch| &batch.entries).chain(&self.open);
            self.closed.push(Arc::new(Chunk::of(self.segment, entries)));
            self.batches.clear();
            self.open.clear();
            self.open_key_bytes = 0;
        } else if self.open.len() == BATCH_ENTRIES {
            let entries = std::mem::replace(&mut self.open, Vec::with_capacity(BATCH_ENTRIES));
            self.batches.push(Arc::new(Batch { entries, sorted: OnceLock::new() }));
        }
    }

    /// Returns one cursor per chunk, oldest first, over the entries whose key is at least `start`. The buffered entries
    /// are packed into a temporary chunk.
    pub(crate) fn cursors_from<D: Disk>(&self, start: &[u8]) -> impl Iterator<Item = KeyCursor<D>> {
        let open = (!self.open.is_empty()).then(|| Arc::new(Chunk::of(self.segment, &self.open)));
        self.closed_from(start).chain(open.map(|chunk| KeyCursor::new(Blocks::Chunk(chunk), start)))
    }

    /// Like [`KeyRun::cursors_from`], but without the [latest entries](Self::open).
    pub(crate) fn closed_from<D: Disk>(&self, start: &[u8]) -> impl Iterator<Item = KeyCursor<D>> {
        self.sorted_chunks().map(move |chunk| KeyCursor::new(Blocks::Chunk(Arc::clone(chunk)), start))
    }

    /// Like [`KeyRun::closed_from`] at the start of `span`, but omits the chunks that are outside it.
    pub(crate) fn closed_within<D: Disk>(&self, span: &Span) -> impl Iterator<Item = KeyCursor<D>> {
        let chunks = self.sorted_chunks().filter(|chunk| chunk.overlaps(span));
        chunks.map(|chunk| KeyCursor::new(Blocks::Chunk(Arc::clone(chunk)), &span.start))
    }

    fn sorted_chunks(&self) -> impl Iterator<Item = &Arc<Chunk>> {
        let sort = |batch: &Batch| Arc::new(Chunk::of(self.segment, &batch.entries));
        let batches = self.batches.iter().map(move |batch| batch.sorted.get_or_init(|| sort(batch)));
        self.closed.iter().chain(batches)
    }

    /// Returns the entries after the last batch, unsorted. This is cheaper than a cursor if the caller needs only a few.
    pub(crate) fn open(&self) -> &[KeyEntry] {
        &self.open
    }

    /// Returns a copy whose entries have no summaries.
    pub(crate) fn without_summaries<D: Disk>(&self) -> KeyRun {
        let mut run = KeyRun::new(self.segment, self.generation, self.segment_key.clone());
        for entry in self.entries::<D>() {
            run.push(KeyEntry { summary: None, ..entry });
        }
        run
    }

    /// Returns all entries in key file order.
    pub(crate) fn entries<D: Disk>(&self) -> impl Iterator<Item = KeyEntry> {
        let mut merge = Merge::<D>::new(self.cursors_from(&[]).collect()).expect(INFALLIBLE_READ);
        std::iter::from_fn(move || merge.next().expect(INFALLIBLE_READ).map(|(_, entry)| entry))
    }
}
