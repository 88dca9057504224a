//! Records that a scan finds in a segment: whatever is in them, their checksums fit.

use super::Target;
use super::memory::within;
use dunlin::store::{Disk, FileName, InspectDepth, Opened, inspect, open};
use dunlin_sim::SimDisk;
use dunlin_sim::crash::model::{self, Model};
use std::sync::Arc;

const SEGMENT: u32 = 1;
const GENERATION: u64 = 9;
const HEADER_BYTES: usize = 64;

/// Bytes of a frame before its payload, and what frames begin at multiples of (docs/storage-format.md).
const FRAME_HEADER_BYTES: usize = 28;
const ALIGNMENT: usize = 8;

/// Longest frame: a compressed payload may announce as much.
const MAX_FRAME_BYTES: usize = 256 << 20;

/// What scanning and recovery may take besides one such payload.
const MEMORY_BYTES: usize = 32 << 20;

/// The plain model that recovery is compared with names every dot: of more it would take the memory that is to be measured.
const MAX_DOTS: u64 = 10_000;

/// Whoever has written the records, looking at them and opening the directory end with an answer; the second opening gives
/// what the first gave; and a payload that lies about its length costs no more than the longest frame.
pub const RECORDS: Target = Target { name: "records", check: judge, seeds };

fn judge(bytes: &[u8]) {
    let disk = directory(bytes);
    within(MAX_FRAME_BYTES + MEMORY_BYTES, || {
        // Whatever it says: that it says something is what counts.
        let _ = inspect(&Arc::new(disk.snapshot()), InspectDepth::Records);
        let Ok(first) = open(disk.clone(), model::options(7)) else { return };
        if first.recovered.tables.values().any(|table| table.clock.len() > MAX_DOTS) {
            return;
        }
        let found = Model::read(&first);
        let Opened { recovered, .. } = first;
        disk.end_process();
        let second = open(disk.clone(), model::options(8)).map_err(|error| error.to_string()).expect("it was opened");
        model::assert_same(&recovered, &second.recovered, "opened twice");
        assert_eq!(Model::read(&second), found);
    });
}

/// A directory of one segment, its frames made sound.
fn directory(frames: &[u8]) -> Arc<SimDisk> {
    let disk = SimDisk::new(1);
    let file = disk.create(&FileName(format!("segment-{SEGMENT:08x}.log"))).unwrap();
    disk.write_at(&file, 0, &[header(), with_checksums(frames)].concat()).unwrap();
    Arc::new(disk.copied(1))
}

fn header() -> Vec<u8> {
    let mut bytes = b"DUNLINSG".to_vec();
    bytes.extend(1u32.to_le_bytes());
    bytes.extend(SEGMENT.to_le_bytes());
    bytes.extend(GENERATION.to_le_bytes());
    bytes.extend(1u64.to_le_bytes());
    // Durable before, predecessor, its end, cut after, flags: the first segment of all.
    bytes.resize(HEADER_BYTES - 4, 0);
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// The same bytes with the checksum of each frame that they can be taken for.
fn with_checksums(frames: &[u8]) -> Vec<u8> {
    let mut bytes = frames.to_vec();
    let mut at = 0;
    while let Some(length) = bytes.get(at..at + 4) {
        let length = u32::from_le_bytes(length.try_into().unwrap()) as usize;
        let end = at + (FRAME_HEADER_BYTES + length).next_multiple_of(ALIGNMENT);
        if length == 0 || end > bytes.len() {
            at += ALIGNMENT;
            continue;
        }
        let sum = checksum(HEADER_BYTES + at, &bytes[at..end]);
        bytes[at + 4..at + 8].copy_from_slice(&sum.to_le_bytes());
        at = end;
    }
    bytes
}

fn checksum(offset: usize, frame: &[u8]) -> u32 {
    let place = [&SEGMENT.to_le_bytes()[..], &GENERATION.to_le_bytes(), &(offset as u32).to_le_bytes()].concat();
    crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(&place), &frame[..4]), &frame[8..])
}

/// Segments as a store writes them: every kind of record, plain and compressed.
fn seeds() -> Vec<(String, Vec<u8>)> {
    let disk = Arc::new(SimDisk::new(1));
    let mut log = open(disk.clone(), model::options(model::ACTOR)).map_err(|error| error.to_string()).unwrap().log;
    for batch in model::workload() {
        log.append(&batch).unwrap();
    }
    let files = disk.file_names().into_iter().filter(|name| name.starts_with("segment-"));
    let frames = |name: &String| {
        let bytes = disk.contents(name).unwrap();
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        bytes[HEADER_BYTES..end.next_multiple_of(ALIGNMENT).min(bytes.len())].to_vec()
    };
    files.map(|name| (name.trim_end_matches(".log").to_owned(), frames(&name))).collect()
}
