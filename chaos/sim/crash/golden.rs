//! Golden data directories, which verify that later versions can read the files of earlier ones.

use super::model::{self, Model};
use super::{CompactionStatus, EncryptionMode, StoreHarness};
use crate::SimDisk;
use crate::disk::CrashOutcome;
use dunlin_model::base::{ClusterVersion, NodeVersions};
use dunlin_model::causal::{Dot, DotSet};
use dunlin_store::{Body, Disk, FileName, Opened};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// The file in a golden directory that describes its expected contents.
pub const EXPECTED: &str = "expected.txt";

/// Size of the header that precedes a segment's first frame.
const SEGMENT_HEADER_BYTES: usize = 64;

/// Offset of the format byte in a frame.
const FRAME_FORMAT_AT: usize = 8;

/// Deterministically builds an encrypted store in the formats of `version`, with sealed segments, a compaction output, a
/// checkpoint and a tail. Returns its files and a description of their contents.
pub fn make(version: ClusterVersion) -> (BTreeMap<String, Vec<u8>>, String) {
    let disk = Arc::new(SimDisk::default());
    let mut options = EncryptionMode::Encrypted.options(model::ACTOR);
    options.codec.versions = NodeVersions::at(version);
    let mut harness = StoreHarness::open(&disk, options).unwrap();
    for batch in model::workload() {
        harness.append(&batch).unwrap();
        harness.step_jobs().unwrap();
    }
    let dropped = model::put(3, "dropped", model::dot(model::ACTOR, 1), 300);
    for record in [dropped, model::plain(3, Body::Drop), model::put(3, "kept", model::dot(model::ACTOR, 2), 300)] {
        harness.append(&[record]).unwrap();
    }
    for n in 0..20 {
        let dot = model::dot(model::ACTOR, 1000 + n);
        harness.append(&[model::put(0, &format!("key-{}", n % 4), dot, 300)]).unwrap();
        harness.step_jobs().unwrap();
        while harness.retired == 0 && harness.step_compaction().unwrap() == CompactionStatus::Running {}
    }
    disk.crash_with(|_| CrashOutcome::Dropped);
    let files: BTreeMap<_, _> =
        disk.file_names().into_iter().map(|name| (name.clone(), disk.contents(&name).unwrap())).collect();
    let expected = read(&files).unwrap();
    (files, expected)
}

/// Opens `files` as if they were in their original directory, and returns a description of their contents.
pub fn read(files: &BTreeMap<String, Vec<u8>>) -> Result<String, String> {
    let disk = SimDisk::default();
    for (name, bytes) in files {
        let file = disk.create(&FileName(name.clone())).map_err(|error| error.to_string())?;
        disk.write_at(&file, 0, bytes).map_err(|error| error.to_string())?;
    }
    let encryption = if files.contains_key("keys") { EncryptionMode::Encrypted } else { EncryptionMode::Plain };
    let opened = dunlin_store::open(Arc::new(disk.copied()), encryption.options(model::ACTOR + 1));
    Ok(describe(&opened.map_err(|error| error.to_string())?))
}

/// Returns the format versions in use for each kind of file, and for frames.
pub fn formats(files: &BTreeMap<String, Vec<u8>>) -> BTreeSet<(String, u32)> {
    let mut formats = BTreeSet::new();
    for (name, bytes) in files {
        let kind = name.split(['-', '.']).next().unwrap_or_default();
        let format = bytes.get(8..12).and_then(|bytes| bytes.try_into().ok()).map(u32::from_le_bytes);
        formats.extend(format.map(|format| (kind.to_owned(), format)));
        if kind == "segment" {
            let frame = bytes.get(SEGMENT_HEADER_BYTES + FRAME_FORMAT_AT).copied().unwrap_or_default();
            formats.insert(("frame".to_owned(), u32::from(frame)));
        }
    }
    formats
}

/// Describes the recovery outcome and every partition, key and hint, one per line.
fn describe(opened: &Opened<SimDisk>) -> String {
    let model = Model::read(opened);
    let recovered = &opened.recovered;
    let found: Vec<_> = recovered.findings.iter().map(|finding| finding.kind).collect();
    let mut text = format!("actor {}, {:?}, found {found:?}\n", recovered.actor, recovered.outcome);
    for (id, partition) in &model.partitions {
        let clock: DotSet = partition.clock.iter().copied().collect();
        let state = if partition.bootstrapping { "bootstrapping" } else { "complete" };
        let _ = writeln!(text, "partition {}: {state}, clock {}", id.0, dots(&clock));
        for (key, object) in &partition.objects {
            let _ = writeln!(text, "  {key}: residual {}", dots(&object.residual));
            for version in &object.versions {
                let content = &version.content;
                let _ = writeln!(
                    text,
                    "    {}: {} bytes, xxh3 {:016x}, {}, written {}, expires {:?}",
                    dot(version.dot),
                    content.value.len(),
                    xxh3_64(&content.value),
                    content.content_type,
                    content.written_at.0,
                    content.expires_at
                );
            }
        }
    }
    for (sequence, targets) in &model.hints {
        let targets: Vec<u64> = targets.iter().map(|target| target.0).collect();
        let _ = writeln!(text, "hint {sequence}: {targets:?}");
    }
    text
}

fn dots(set: &DotSet) -> String {
    let ranges = set.iter().flat_map(|(actor, counters)| {
        counters.ranges().map(move |(first, last)| format!("{:x}:{first}-{last}", actor.0)).collect::<Vec<_>>()
    });
    format!("[{}]", ranges.collect::<Vec<_>>().join(" "))
}

fn dot(dot: Dot) -> String {
    format!("{:x}:{}", dot.actor.0, dot.counter)
}
