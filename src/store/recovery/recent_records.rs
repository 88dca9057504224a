//! Reloads the dots of the most recent sealed records at startup, so that anti-entropy can find the keys a peer lacks
//! without a full sync.

use crate::key_file::{EntryKind, KeyEntry};
use crate::{Body, Disk, PartitionTable, Reader, RecordLocation, Sequence};
use dunlin_model::ring::PartitionId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// Maximum number of records reloaded. This many uncached random reads take about 0.2 s.
const MAX_RECORDS: usize = 4096;

/// Maximum number of bytes reloaded, so that large values do not slow down startup.
const MAX_BYTES: u64 = 8 << 20;

/// The locations of the most recent records.
#[derive(Default)]
pub(super) struct RecentRecords {
    /// A min-heap by sequence number.
    found: BinaryHeap<Reverse<(Sequence, RecordLocation)>>,
}

impl RecentRecords {
    /// Considers one key file entry. Entries may arrive in any order.
    pub(super) fn offer(&mut self, entry: &KeyEntry, location: RecordLocation) {
        let full = self.found.len() >= MAX_RECORDS;
        let too_early = self.found.peek().is_some_and(|Reverse((earliest, _))| full && entry.sequence <= *earliest);
        if entry.kind == EntryKind::Hint || too_early {
            return;
        }
        self.found.push(Reverse((entry.sequence, location)));
        if self.found.len() > MAX_RECORDS {
            self.found.pop();
        }
    }

    /// Reads the records, newest first, and adds their dots to the tables. Stops silently at an unreadable record,
    /// which may be obsolete. Anti-entropy falls back to a full sync for dots that it cannot find.
    pub(super) fn restore_dots<D: Disk>(self, reader: &Reader<D>, tables: &mut BTreeMap<PartitionId, PartitionTable>) {
        let mut bytes = 0;
        for Reverse((_, location)) in self.found.into_sorted_vec() {
            bytes += u64::from(location.length);
            if bytes > MAX_BYTES {
                return;
            }
            let Ok(record) = reader.read_untracked(location) else { return };
            if let (Body::Object { key, dots, .. }, Some(table)) = (&record.body, tables.get_mut(&record.partition)) {
                table.remember_oldest(key, dots);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::Key;

    #[test]
    fn keeps_only_the_newest_records_and_skips_hints() {
        let mut recent = RecentRecords::default();
        let count = 2 * MAX_RECORDS as u64;
        for number in 0..count {
            // Visit the sequence numbers out of order.
            let sequence = Sequence(number * 5 % count);
            let kind = if sequence.0 == count - 1 { EntryKind::Hint } else { EntryKind::Live };
            let (partition, key) = (PartitionId(0), Key::new("k").unwrap());
            let entry = KeyEntry {
                partition,
                key,
                sequence,
                offset: 0,
                length: 8,
                entry_hash: 0,
                content_bytes: 0,
                kind,
                summary: None,
            };
            recent.offer(&entry, RecordLocation { segment: 1, offset: 0, length: 8 });
        }
        let kept: Vec<u64> = recent.found.into_sorted_vec().iter().map(|Reverse((sequence, _))| sequence.0).collect();
        assert_eq!(kept, (count - 1 - MAX_RECORDS as u64..count - 1).rev().collect::<Vec<_>>());
    }
}
