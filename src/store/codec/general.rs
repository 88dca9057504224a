//! The MessagePack encodings of a record.
//!
//! A record is its partition followed by its body. Records outlive upgrades, so a store can also have those of cluster
//! version 1: an array of the two values, in which three kinds of body end with a dot counter. The first byte tells them apart.

use crate::{Body, HintBody, Record};
use dunlin_model::base::{Key, NodeId};
use dunlin_model::causal::{DotSet, Filled, Object};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

/// The MessagePack tag of an array of two elements.
const PAIR: u8 = 0x92;
/// Maximum nesting depth when decoding. The deepest valid record has nine levels.
const MAX_DEPTH: usize = 32;

/// The initial capacity of an encoded record. It fits a vote with a small write and its receipts.
const INITIAL_BYTES: usize = 1024;

/// The bodies that have a counter in cluster version 1. It is ignored, because a node takes a new actor at every start.
#[derive(Deserialize)]
enum BodyV1 {
    Object(Key, Object, DotSet, IgnoredAny),
    Abort(DotSet, IgnoredAny),
    Hint(Vec<NodeId>, Key, Filled, DotSet, IgnoredAny),
}

pub(super) fn encode(record: &Record) -> Result<Vec<u8>, rmp_serde::encode::Error> {
    let mut bytes = Vec::with_capacity(INITIAL_BYTES);
    rmp_serde::encode::write(&mut bytes, &record.partition)?;
    rmp_serde::encode::write(&mut bytes, &record.body)?;
    Ok(bytes)
}

pub(super) fn decode(bytes: &[u8]) -> Option<Record> {
    match bytes {
        [PAIR, values @ ..] => decode_as::<BodyV1>(values).or_else(|| decode_as::<Body>(values)),
        _ => decode_as::<Body>(bytes),
    }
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
