//! The MessagePack encodings of a record.
//!
//! Cluster version 1 writes an array of the partition and the body, and three kinds of body end with a dot counter.
//! Later versions write the two values without the array and without counters, so the first byte tells them apart.

use crate::{Body, HintBody, Record};
use dunlin_model::base::{ClusterVersion, Key, NodeId};
use dunlin_model::causal::{DotSet, Filled, Object};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The MessagePack marker of an array of two elements.
const PAIR: u8 = 0x92;
/// Maximum nesting depth when decoding. The deepest valid record has nine levels.
const MAX_DEPTH: usize = 32;

/// The bodies that have a counter in cluster version 1. It is written as absent or zero. No binary depends on it,
/// because a node takes a new actor at every start.
#[derive(Serialize, Deserialize)]
enum BodyV1 {
    Object(Key, Object, DotSet, Option<u64>),
    Abort(DotSet, u64),
    Hint(Vec<NodeId>, Key, Filled, DotSet, Option<u64>),
}

pub(super) fn encode(record: &Record, version: ClusterVersion) -> Result<Vec<u8>, rmp_serde::encode::Error> {
    if version >= ClusterVersion::V2 {
        let mut bytes = rmp_serde::to_vec(&record.partition)?;
        return rmp_serde::encode::write(&mut bytes, &record.body).map(|()| bytes);
    }
    let body = match record.body.clone() {
        Body::Object { key, object, dots } => BodyV1::Object(key, object, dots, None),
        Body::Abort { dots } => BodyV1::Abort(dots, 0),
        Body::Hint(HintBody { targets, key, state, dots }) => BodyV1::Hint(targets, key, state, dots, None),
        _ => return rmp_serde::to_vec(record),
    };
    rmp_serde::to_vec(&(record.partition, body))
}

/// Decodes a record of any cluster version up to `newest`.
pub(super) fn decode(bytes: &[u8], newest: ClusterVersion) -> Option<Record> {
    let values = match bytes {
        [PAIR, values @ ..] => values,
        _ if newest < ClusterVersion::V2 => return None,
        _ => return decode_as::<Body>(bytes),
    };
    decode_as::<BodyV1>(values).or_else(|| decode_as::<Body>(values))
}

fn decode_as<B: DeserializeOwned + Into<Body>>(values: &[u8]) -> Option<Record> {
    let mut decoder = rmp_serde::Deserializer::from_read_ref(values);
    decoder.set_max_depth(MAX_DEPTH);
    let partition = Deserialize::deserialize(&mut decoder).ok()?;
    Some(Record { partition, body: B::deserialize(&mut decoder).ok()?.into() })
}

impl From<BodyV1> for Body {
    fn from(body: BodyV1) -> Self {
        match body {
            BodyV1::Object(key, object, dots, _) => Body::Object { key, object, dots },
            BodyV1::Abort(dots, _) => Body::Abort { dots },
            BodyV1::Hint(targets, key, state, dots, _) => Body::Hint(HintBody { targets, key, state, dots }),
        }
    }
}
