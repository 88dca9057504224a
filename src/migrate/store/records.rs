//! Decodes the records of cluster version 1 and earlier.

use super::votes::{OldVote, Vote};
use bytes::Bytes;
use dunlin_core::large::{Entry, UploadOwner, UploadSettings};
use dunlin_model::base::{Grantee, HybridTime, Key, NodeId, WallTime};
use dunlin_model::causal::{Content, DotSet, Filled, Object, Version, WriteMode};
use dunlin_model::ring::PartitionId;
use dunlin_store::{Body, HintBody, RawReader, Record};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::sync::Arc;

/// A record in the current format.
pub(super) enum OldRecord {
    Vote(PartitionId, Vote),
    Other(Record),
}

/// The bodies that a running node cannot decode. The last field of the first three is a dot counter.
#[derive(Deserialize)]
enum OldBody {
    Object(Key, Filled<OldContent>, DotSet, IgnoredAny),
    Void(DotSet, IgnoredAny),
    Hint(Vec<NodeId>, Key, Filled<OldContent>, DotSet, IgnoredAny),
    Vote(OldVote),
}

/// A value from before cluster version 1.
#[derive(Deserialize)]
struct OldContent {
    value: Bytes,
    content_type: String,
    metadata: Vec<(String, String)>,
    written_at: HybridTime,
    expires_at: Option<WallTime>,
}

/// Decodes a decrypted and decompressed payload.
pub(super) fn decode(bytes: &[u8]) -> Option<OldRecord> {
    let Some(Record { partition, mut body }) = RawReader::record(bytes) else { return decode_old(bytes) };
    match &mut body {
        Body::Vote(vote) => return Some(OldRecord::Vote(partition, std::mem::take(vote).into())),
        Body::Object { key, object, .. } => add_upload_owners(key, &mut object.versions),
        Body::Hint(hint) => add_upload_owners(&hint.key, &mut hint.state.versions),
        _ => {}
    }
    Some(OldRecord::Other(Record { partition, body }))
}

fn decode_old(bytes: &[u8]) -> Option<OldRecord> {
    let (partition, body) = rmp_serde::from_slice(bytes).ok()?;
    let body = match body {
        OldBody::Object(key, state, dots, _) => {
            let Filled { versions, context } = convert(state);
            Body::Object { key, object: Object { versions, residual: context }, dots }
        }
        OldBody::Void(dots, _) => Body::Abort { dots },
        OldBody::Hint(targets, key, state, dots, _) => {
            Body::Hint(HintBody { targets, key, state: convert(state), dots })
        }
        OldBody::Vote(vote) => return Some(OldRecord::Vote(partition, vote.into())),
    };
    Some(OldRecord::Other(Record { partition, body }))
}

/// These releases returned all concurrent values, as reads now do for writes with a context.
fn convert(state: Filled<OldContent>) -> Filled {
    let version = |Version { dot, content }| {
        let OldContent { value, content_type, metadata, written_at, expires_at } = content;
        let mode = WriteMode::WithContext;
        let content = Content { value, content_type, metadata, written_at, expires_at, mode, chunks: None };
        Version { dot, content: Arc::new(content) }
    };
    Filled { versions: state.versions.into_iter().map(version).collect(), context: state.context }
}

/// Gives an open upload the owner that its record lacks. All replicas compute the same value for the same dot.
fn add_upload_owners(key: &Key, versions: &mut [Version]) {
    if !matches!(Entry::parse(key), Some((_, Entry::Open))) {
        return;
    }
    for version in versions {
        let Ok((old, started_at)) = rmp_serde::from_slice::<(_, WallTime)>(&version.content.value) else { continue };
        let (key, attributes, chunk_bytes, idle_ms, retention_ms) = old;
        // No revocation ends the uploads of the node's own admin token.
        let owner = UploadOwner { credential: Grantee::NodeAdmin.to_string(), version: None };
        let settings = UploadSettings { key, attributes, chunk_bytes, idle_ms, retention_ms, owner };
        if let Ok(value) = rmp_serde::to_vec(&(settings, started_at)) {
            Arc::make_mut(&mut version.content).value = value.into();
        }
    }
}
