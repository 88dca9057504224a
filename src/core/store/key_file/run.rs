//! The entries of one segment in memory, while it is written or until its key file is.

use super::cursor::Blocks;
use super::piece::Piece;
use super::{KeyCursor, KeyEntry, Merge};
use crate::store::Disk;
use crate::store::cipher::SegmentKey;
use std::sync::Arc;

/// A piece is closed at so many entries: the storage thread sorts and packs them, and a listing copies those that are still
/// open. A segment of 64 MiB has some 200 pieces, each of which a listing looks into.
const PIECE_ENTRIES: usize = 2048;

/// Or at so many bytes of keys: they may be long.
const PIECE_KEY_BYTES: usize = 256 << 10;

/// Why reading a run cannot fail.
const PACKED_HERE: &str = "a piece is in memory, and holds what was packed into it";

/// Collects the entries of one segment. A copy shares all but the latest.
#[derive(Debug, Clone)]
pub(crate) struct KeyRun {
    segment: u32,
    generation: u64,
    segment_key: SegmentKey,
    closed: Vec<Arc<Piece>>,
    open: Vec<KeyEntry>,
    open_key_bytes: usize,
    len: usize,
}

impl KeyRun {
    /// An empty run for the segment of this number and generation, whose key file is sealed as it is.
    pub(in crate::store) fn new(segment: u32, generation: u64, seal: SegmentKey) -> KeyRun {
        KeyRun {
            segment,
            generation,
            segment_key: seal,
            closed: Vec::new(),
            open: Vec::new(),
            open_key_bytes: 0,
            len: 0,
        }
    }

    /// The segment it belongs to.
    pub(crate) fn segment(&self) -> u32 {
        self.segment
    }

    /// That segment's generation.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Under which data key the segment and its key file are encrypted.
    pub(in crate::store) fn segment_key(&self) -> &SegmentKey {
        &self.segment_key
    }

    /// How many entries.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Adds an entry, in any order.
    pub(crate) fn push(&mut self, entry: KeyEntry) {
        self.len += 1;
        self.open_key_bytes += entry.key.as_bytes().len();
        self.open.push(entry);
        if self.open.len() >= PIECE_ENTRIES || self.open_key_bytes >= PIECE_KEY_BYTES {
            self.closed.push(Arc::new(Piece::of(self.segment, &self.open)));
            self.open.clear();
            self.open_key_bytes = 0;
        }
    }

    /// Entries whose key is at least `start`: a cursor for each piece, oldest first. Those that are open are packed for it.
    pub(crate) fn cursors_from<D: Disk>(&self, start: &[u8]) -> impl Iterator<Item = KeyCursor<D>> {
        let open = (!self.open.is_empty()).then(|| Arc::new(Piece::of(self.segment, &self.open)));
        self.closed_from(start).chain(open.map(|piece| KeyCursor::new(Blocks::Piece(piece), start)))
    }

    /// The same without the [open entries](Self::open).
    pub(crate) fn closed_from<D: Disk>(&self, start: &[u8]) -> impl Iterator<Item = KeyCursor<D>> {
        self.closed.iter().map(move |piece| KeyCursor::new(Blocks::Piece(Arc::clone(piece)), start))
    }

    /// The latest entries, in no order of keys: for who needs few of them, and would pay for sorting all.
    pub(crate) fn open(&self) -> &[KeyEntry] {
        &self.open
    }

    /// All entries in the order of a key file.
    pub(crate) fn entries<D: Disk>(&self) -> impl Iterator<Item = KeyEntry> {
        let mut merge = Merge::<D>::new(self.cursors_from(&[]).collect()).expect(PACKED_HERE);
        std::iter::from_fn(move || merge.next().expect(PACKED_HERE).map(|(_, entry)| entry))
    }
}
