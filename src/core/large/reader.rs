//! Maps a byte range of a value to chunks, and reads them.

use super::entry::Entry;
use super::objects::{Attempts, UploadError, read};
use crate::client::NodeClient;
use crate::replication::Quorum;
use bytes::Bytes;
use dunlin_model::base::Key;
use dunlin_model::causal::ChunkList;
use std::ops::Range;

/// The bytes that one chunk contributes to a range of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkRange {
    key: Key,
    /// The size of the whole chunk.
    size: usize,
    wanted: Range<usize>,
}

/// Iterates over the chunks of a byte range, in order.
#[derive(Debug)]
pub struct ChunkRanges {
    list: ChunkList,
    /// The index of the current part, and the offset in the value at which it starts.
    part: usize,
    part_start: u64,
    remaining: Range<u64>,
}

impl ChunkRanges {
    /// Starts at the first byte of `range`. Bytes beyond the end of the value are ignored.
    pub fn new(list: ChunkList, range: Range<u64>) -> ChunkRanges {
        ChunkRanges { list, part: 0, part_start: 0, remaining: range }
    }
}

impl Iterator for ChunkRanges {
    type Item = ChunkRange;

    fn next(&mut self) -> Option<ChunkRange> {
        while !self.remaining.is_empty() {
            let part = self.list.parts.get(self.part)?;
            let offset = self.remaining.start - self.part_start;
            if offset >= part.size {
                self.part += 1;
                self.part_start += part.size;
                continue;
            }
            let chunk_bytes = u64::from(self.list.chunk_bytes.get());
            let index = offset / chunk_bytes;
            let start = offset % chunk_bytes;
            let size = (part.size - index * chunk_bytes).min(chunk_bytes);
            let length = (size - start).min(self.remaining.end - self.remaining.start);
            self.remaining.start += length;
            let key = Entry::Chunk { part: part.id, index: index.try_into().ok()? }.key(self.list.upload);
            return Some(ChunkRange { key, size: size as usize, wanted: start as usize..(start + length) as usize });
        }
        None
    }
}

impl ChunkRange {
    /// Returns the key of the chunk.
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// Reads the bytes. A chunk never changes, so any replica that has it will do.
    pub async fn read(self, store: impl NodeClient) -> Result<Bytes, UploadError> {
        for (quorum, attempts) in
            [(Quorum::Count(1), Attempts::Many), (Quorum::Majority, Attempts::Many), (Quorum::All, Attempts::Few)]
        {
            let state = match read(&store, attempts, self.key.clone(), quorum).await {
                // A majority lacks the chunk. The remaining replicas were only a last resort.
                Err(_) if quorum == Quorum::All => break,
                result => result?,
            };
            if let Some(version) = state.versions.iter().find(|version| version.content.value.len() == self.size) {
                return Ok(version.content.value.slice(self.wanted));
            }
        }
        Err(UploadError::Incomplete)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::{Part, UploadId};

    #[test]
    fn every_range_maps_to_exactly_its_bytes() {
        let parts: Vec<Part> = [7, 0, 3, 1, 6].into_iter().zip(0..).map(|(size, id)| Part { id, size }).collect();
        let bytes: Vec<(u64, u64)> = parts.iter().flat_map(|part| (0..part.size).map(|at| (part.id, at))).collect();
        let list = ChunkList { upload: UploadId(1), chunk_bytes: 3.try_into().unwrap(), parts: parts.clone() };
        let bytes_of = |range: ChunkRange| {
            let Some((_, Entry::Chunk { part, index })) = Entry::parse(&range.key) else { panic!("not a chunk") };
            let start = u64::from(index) * 3;
            assert_eq!(range.size as u64, (parts[part as usize].size - start).min(3));
            range.wanted.map(move |at| (part, start + at as u64))
        };
        for start in 0..=bytes.len() {
            for end in start..=bytes.len() + 1 {
                let found: Vec<_> =
                    ChunkRanges::new(list.clone(), start as u64..end as u64).flat_map(bytes_of).collect();
                assert_eq!(found, bytes[start..end.min(bytes.len())]);
            }
        }
    }
}
