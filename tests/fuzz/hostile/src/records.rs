//! Fuzz target for log records with arbitrary contents but valid checksums.

use super::Target;
use crate::support::memory::within;
use crate::support::messages::{chunk_list, vote};
use dunlin_model::base::{ClusterVersion, NodeVersions, VersionRange};
use dunlin_model::ring::PartitionId;
use dunlin_sim::SimDisk;
use dunlin_sim::crash::model::{self, Model};
use dunlin_store::{Body, Disk, FileName, InspectDepth, Opened, Record, Recovered, inspect, open};
use std::sync::Arc;

const SEGMENT: u32 = 1;
const GENERATION: u64 = 9;
const HEADER_BYTES: usize = 64;

/// Size of a frame header. Frames start at multiples of `ALIGNMENT` (see docs/internals/storage.md).
const FRAME_HEADER_BYTES: usize = 28;
const ALIGNMENT: usize = 8;

/// Maximum frame size, which is also the largest size that a compressed payload may declare.
const MAX_FRAME_BYTES: usize = 256 << 20;

/// Memory allowed for scanning and recovery, in addition to one payload of maximum size.
const MEMORY_BYTES: usize = 32 << 20;

/// The reference model stores every dot separately, so larger clocks would exceed the memory limit by themselves.
const MAX_DOTS: u64 = 10_000;

/// Checks that inspecting and opening the store never panic, that a second open recovers the same state as the first,
/// and that a false payload length allocates at most one maximum frame.
pub const RECORDS: Target = Target { name: "records", check, seeds };

fn check(bytes: &[u8]) {
    let disk = directory(bytes);
    within(MAX_FRAME_BYTES + MEMORY_BYTES, || {
        // Any result is acceptable, as long as the call returns.
        let _ = inspect(&Arc::new(disk.snapshot()), InspectDepth::Records);
        let Ok(first) = open(disk.clone(), model::options(7)) else { return };
        if first.recovered.tables.values().any(|table| table.clock.len() > MAX_DOTS) {
            return;
        }
        let found = Model::read(&first);
        let Opened { recovered, .. } = first;
        disk.end_process();
        let second = open(disk.clone(), model::options(8))
            .map_err(|error| error.to_string())
            .expect("the second open failed after the first succeeded");
        model::assert_same(&recovered, &second.recovered, "second open");
        let votes =
            |recovered: &Recovered| -> Vec<_> { recovered.tables.values().map(|table| table.vote.clone()).collect() };
        assert_eq!(votes(&recovered), votes(&second.recovered));
        assert_eq!(Model::read(&second), found);
    });
}

/// Returns a disk with one segment that contains `frames`, with corrected checksums.
fn directory(frames: &[u8]) -> Arc<SimDisk> {
    let disk = SimDisk::default();
    let file = disk.create(&FileName(format!("segment-{SEGMENT:08x}.log"))).unwrap();
    disk.write_at(&file, 0, &[header(), with_checksums(frames)].concat()).unwrap();
    Arc::new(disk.copied())
}

fn header() -> Vec<u8> {
    let mut bytes = b"DUNLINLG".to_vec();
    bytes.extend(1u32.to_le_bytes());
    bytes.extend(SEGMENT.to_le_bytes());
    bytes.extend(GENERATION.to_le_bytes());
    bytes.extend(1u64.to_le_bytes());
    // The remaining header fields are zero, as in the first segment of a new log.
    bytes.resize(HEADER_BYTES - 4, 0);
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Returns the input with a correct checksum in every frame that can be parsed from it.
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
    let location = [&SEGMENT.to_le_bytes()[..], &GENERATION.to_le_bytes(), &(offset as u32).to_le_bytes()].concat();
    crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(&location), &frame[..4]), &frame[8..])
}

/// Returns the segments of a real store, with every kind of record, compressed and uncompressed.
fn seeds() -> Vec<(String, Vec<u8>)> {
    VersionRange::SUPPORTED.iter().flat_map(segments).collect()
}

/// Returns the frames of each segment, as a store of the given version writes them.
pub fn segments(version: ClusterVersion) -> Vec<(String, Vec<u8>)> {
    let mut options = model::options(model::ACTOR);
    options.codec.versions = NodeVersions::at(version);
    let disk = Arc::new(SimDisk::default());
    let mut log = open(disk.clone(), options).map_err(|error| error.to_string()).unwrap().log;
    let mut chunked = model::put(0, "large", model::dot(44, 1), 0);
    if let Body::Object { object, .. } = &mut chunked.body {
        let content = Arc::make_mut(&mut object.versions[0].content);
        (content.value, content.chunks) = (Default::default(), Some(chunk_list().into()));
    }
    let vote = Record { partition: PartitionId(0), body: Body::Vote(vote()) };
    for batch in model::workload().into_iter().chain([vec![chunked, vote]]) {
        log.append(&batch).unwrap();
    }
    let files = disk.file_names().into_iter().filter(|name| name.starts_with("segment-"));
    let frames = |name: &String| {
        let bytes = disk.contents(name).unwrap();
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        bytes[HEADER_BYTES..end.next_multiple_of(ALIGNMENT).min(bytes.len())].to_vec()
    };
    files.map(|name| (format!("v{version}-{name}"), frames(&name))).collect()
}
