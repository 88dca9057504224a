//! The output of `dunlin inspect --json`.

use super::{Report, describe_inconsistency};
use dunlin_store::{Closed, Durability, InspectedSealed, InspectedSegment, LockedFiles, OpenOutcome, Sequence};
use serde_json::{Value, json};

/// Converts an inspection to JSON.
pub(super) fn as_json(report: &Report) -> Value {
    let inspection = &report.store;
    let LockedFiles { segments: locked_segments, key_files: locked_key_files } = inspection.locked;
    let manifest = inspection.manifest.as_ref().map(|manifest| {
        let durability = match manifest.durability {
            Durability::Fsync => "fsync",
            Durability::Os => "os",
            Durability::Memory => "memory",
        };
        let closed = manifest.closed == Closed::Cleanly;
        json!({"actor": manifest.actor.to_string(), "durability": durability, "closed_cleanly": closed})
    });
    let (opening, reason) = match inspection.outcome {
        OpenOutcome::New => ("new", None),
        OpenOutcome::SameActor => ("kept", None),
        OpenOutcome::NewActor { reason } => ("rotated", Some(reason)),
    };
    let contents = inspection.contents.as_ref().map(|contents| {
        let partitions = contents.partitions.len();
        let not_understood = contents.undecodable;
        json!({"partitions": partitions, "kinds": contents.kinds, "undecodable": not_understood})
    });
    json!({
        "corrupt": report.is_corrupt(),
        "damaged_files": report.damage.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "manifest": manifest,
        "opening": {"actor": opening, "reason": reason},
        "records": {"last": inspection.last, "durable": inspection.durable, "lost": inspection.lost},
        "sealed_through": inspection.sealed_through,
        "sealed_segments": inspection.sealed.iter().map(sealed).collect::<Vec<_>>(),
        "segments": inspection.segments.iter().map(segment).collect::<Vec<_>>(),
        "quarantined": inspection.quarantined.iter().map(|name| &name.0).collect::<Vec<_>>(),
        "locked": {"segments": locked_segments, "key_files": locked_key_files},
        "findings": inspection.findings,
        "contents": contents,
        "inconsistencies": inspection.inconsistencies.iter().map(describe_inconsistency).collect::<Vec<_>>(),
    })
}

fn sealed(sealed: &InspectedSealed) -> Value {
    let InspectedSealed { segment, records, bytes, sequences, entries, key_file_bytes, current_bytes, data_key } =
        sealed;
    json!({
        "segment": segment,
        "records": records,
        "bytes": bytes,
        "sequences": ends(*sequences),
        "key_file_entries": entries,
        "key_file_bytes": key_file_bytes,
        "current_bytes": current_bytes,
        "data_key": data_key,
    })
}

fn segment(segment: &InspectedSegment) -> Value {
    let InspectedSegment { segment, frames, bytes, sequences, data_key } = segment;
    json!({"segment": segment, "records": frames, "bytes": bytes, "sequences": ends(*sequences), "data_key": data_key})
}

fn ends(sequences: Option<(Sequence, Sequence)>) -> Value {
    json!(sequences.map(|(lowest, highest)| json!({"lowest": lowest, "highest": highest})))
}
