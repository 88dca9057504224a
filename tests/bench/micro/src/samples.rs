//! Sample data that matches the default load of `dunlin bench`: 16-byte keys, 100-byte values and three replicas.

use dunlin::base::{HybridTime, Key};
use dunlin::causal::{Actor, Content, Dot, DotSet, Filled, Object, Version, WriteMode};
use dunlin::replication::NewContent;
use dunlin::ring::{PartitionId, Partitioning};
use dunlin::store::{Body, Record};

const KEY_BYTES: usize = 16;

const VALUE_BYTES: usize = 100;

/// Returns the key for `number`. Consecutive numbers give scattered keys.
pub(crate) fn key(number: u64) -> Key {
    // Multiplying by an odd constant is a bijection, so the keys are distinct.
    let scattered = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let text = format!("{scattered:0KEY_BYTES$x}");
    Key::new(text).expect("a 16-byte key is valid")
}

pub(crate) fn partition_of(key: &Key) -> PartitionId {
    Partitioning::default().of(key)
}

pub(crate) fn new_content() -> NewContent {
    NewContent {
        value: vec![7; VALUE_BYTES].into(),
        content_type: "text/plain".into(),
        metadata: Vec::new(),
        ttl_ms: None,
        chunks: None,
    }
}

/// Returns the actor of a replica. It is as large as a random actor id, so it encodes to a realistic length.
pub(crate) fn actor(replica: u64) -> Actor {
    Actor(0xa5a5_5a5a_a5a5_0000 + replica)
}

pub(crate) fn dot(replica: u64, counter: u64) -> Dot {
    Dot { actor: actor(replica), counter }
}

/// Returns the clock of a partition whose three replicas have each coordinated `written` writes.
pub(crate) fn clock(written: u64) -> DotSet {
    let mut clock = DotSet::EMPTY;
    (0..3).for_each(|replica| clock.insert_all(actor(replica), &dunlin::causal::Intervals::up_to(written)));
    clock
}

/// Returns a clock with 16 gaps in the counters of one replica.
pub(crate) fn clock_with_gaps(written: u64) -> DotSet {
    let mut clock = clock(written);
    (1..=16).for_each(|gap| clock.insert(dot(1, written + 2 * gap)));
    clock
}

/// Returns a live version with the sample value.
pub(crate) fn version(dot: Dot) -> Version {
    let NewContent { value, content_type, metadata, .. } = new_content();
    let content = Content {
        value,
        content_type,
        metadata,
        written_at: HybridTime(1 << 40),
        expires_at: None,
        mode: WriteMode::WithContext,
        chunks: None,
    };
    Version { dot, content: content.into() }
}

/// Returns an object with one live version and no residual context.
pub(crate) fn object(dot: Dot) -> Object {
    Object { versions: [version(dot)].into(), residual: DotSet::EMPTY }
}

/// Returns the same object filled with a partition clock, as it is sent to other nodes.
pub(crate) fn filled(dot: Dot) -> Filled {
    object(dot).fill(&clock(1000))
}

/// Returns the log record for a write of the key `key_number`.
pub(crate) fn record(key_number: u64, counter: u64) -> Record {
    let (key, dot) = (key(key_number), dot(0, counter));
    let partition = partition_of(&key);
    let body = Body::Object { key, object: object(dot), dots: DotSet::from(dot), allocated: Some(counter) };
    Record { partition, body }
}
