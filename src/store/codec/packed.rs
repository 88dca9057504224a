//! A compact encoding for the most common record: one write of one value. Other records use MessagePack.

use crate::{Body, Record};
use bytes::Bytes;
use dunlin_model::base::varint::{put_varint, take_bytes, take_u64, take_varint};
use dunlin_model::base::{HybridTime, Key, WallTime};
use dunlin_model::causal::{Actor, Content, Dot, DotSet, Object, Version, WriteMode};
use dunlin_model::ring::PartitionId;
use std::sync::Arc;

/// The first byte of a packed record. MessagePack never uses this value.
const MARK: u8 = 0xc1;

/// Flag: the write allocated its dot on this node. Only binaries of cluster version 1 set it, and it is ignored.
const ALLOCATED: u8 = 1;
/// Flag: a content type is present. Otherwise the type is [`DEFAULT_TYPE`].
const TYPED: u8 = 2;
/// Flag: an expiry time is present.
const EXPIRES: u8 = 4;
/// Flag: the version comes from a plain write.
const PLAIN: u8 = 8;
/// Flag: the version comes from a conditional write. Without this flag or [`PLAIN`], the write had only a context.
const CONDITIONAL: u8 = 16;
/// Flag: a tag follows the key. See [`Key::encode`].
const TAGGED: u8 = 32;
/// Flag: the value is the state of a counter. It excludes [`PLAIN`] and [`CONDITIONAL`].
const COUNTER: u8 = 64;

/// Part of the on-disk format. It must not change, even if the HTTP default does.
const DEFAULT_TYPE: &str = "application/octet-stream";

/// Maximum size excluding key, content type and value: mark, flags, actor, timestamp and six varints.
const MAX_OTHER_BYTES: usize = 2 + 8 + 8 + 6 * 10;

/// A record in a single allocation, about a third of its unpacked size.
#[derive(Debug, Clone)]
pub struct PackedRecord(Box<[u8]>);

impl PackedRecord {
    /// Packs `record`. Returns `None` unless it has exactly one inline version, no metadata, no residual context and no
    /// other dots.
    pub fn of(record: &Record) -> Option<PackedRecord> {
        pack(record).map(|bytes| PackedRecord(bytes.as_slice().into()))
    }

    /// Unpacks the record, copying its value.
    pub fn record(&self) -> Record {
        unpack(&self.0).expect("the bytes were produced by `pack`")
    }

    /// Returns the packed size in bytes.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }
}

/// Returns the packed encoding, or `None` if the record does not have one.
pub(super) fn pack(record: &Record) -> Option<Vec<u8>> {
    let Body::Object { key, object: Object { versions, residual }, dots } = &record.body else {
        return None;
    };
    let [Version { dot, content }] = versions.as_slice() else { return None };
    let Content { value, content_type, metadata, written_at, expires_at, mode, chunks } = &**content;
    if *dots != DotSet::from(*dot) || !residual.is_empty() || !metadata.is_empty() || chunks.is_some() {
        return None;
    }
    let content_type = Some(content_type).filter(|content_type| *content_type != DEFAULT_TYPE);
    let (key, tag) = key.encode();
    let flags = content_type.map_or(0, |_| TYPED)
        | expires_at.map_or(0, |_| EXPIRES)
        | tag.map_or(0, |_| TAGGED)
        | match mode {
            WriteMode::Plain => PLAIN,
            WriteMode::WithContext => 0,
            WriteMode::Conditional => CONDITIONAL,
            WriteMode::Counter => COUNTER,
            WriteMode::Touch(_) | WriteMode::Renewal(_) => return None,
        };
    let mut out = Vec::with_capacity(MAX_OTHER_BYTES + key.len() + content.bytes());
    out.extend_from_slice(&[MARK, flags]);
    put_varint(&mut out, record.partition.0.into());
    put_counted(&mut out, key);
    if let Some(tag) = tag {
        put_varint(&mut out, tag.into());
    }
    out.extend_from_slice(&dot.actor.0.to_le_bytes());
    put_varint(&mut out, dot.counter);
    out.extend_from_slice(&written_at.0.to_le_bytes());
    if let Some(content_type) = content_type {
        put_counted(&mut out, content_type.as_bytes());
    }
    if let Some(expires_at) = expires_at {
        put_varint(&mut out, expires_at.0);
    }
    out.extend_from_slice(value);
    Some(out)
}

/// Returns whether `bytes` starts with the mark of a packed record.
pub(super) fn is_packed(bytes: &[u8]) -> bool {
    bytes.first() == Some(&MARK)
}

/// Decodes a packed record. Returns `None` if the bytes are malformed.
pub(super) fn unpack(mut bytes: &[u8]) -> Option<Record> {
    let rest = &mut bytes;
    let &[MARK, flags] = take_bytes(rest, 2)? else { return None };
    let mode = match flags & !(ALLOCATED | TYPED | EXPIRES | TAGGED) {
        PLAIN => WriteMode::Plain,
        0 => WriteMode::WithContext,
        CONDITIONAL => WriteMode::Conditional,
        COUNTER => WriteMode::Counter,
        _ => return None,
    };
    let partition = PartitionId(take_varint(rest)?.try_into().ok()?);
    let key = take_counted(rest)?;
    let tag = match flags & TAGGED {
        0 => None,
        _ => Some(take_varint(rest)?.try_into().ok()?),
    };
    let key = Key::decode(key, tag)?;
    let dot = Dot { actor: Actor(take_u64(rest)?), counter: take_varint(rest)? };
    let written_at = HybridTime(take_u64(rest)?);
    let content_type = if flags & TYPED == 0 { DEFAULT_TYPE } else { str::from_utf8(take_counted(rest)?).ok()? };
    let expires_at = if flags & EXPIRES == 0 { None } else { Some(WallTime(take_varint(rest)?)) };
    let value = Bytes::copy_from_slice(rest);
    let content_type = content_type.to_owned();
    let content =
        Arc::new(Content { value, content_type, metadata: Vec::new(), written_at, expires_at, mode, chunks: None });
    let object = Object { versions: [Version { dot, content }].into(), residual: DotSet::EMPTY };

    Some(Record { partition, body: Body::Object { key, object, dots: dot.into() } })
}

fn put_counted(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn take_counted<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let count = take_varint(rest)?.try_into().ok()?;
    take_bytes(rest, count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::Keyspace;
    use proptest::collection::vec;
    use proptest::prelude::*;

    const DOT: Dot = Dot { actor: Actor(7), counter: 300 };

    /// Partition 3, key `k`, value `v`, timestamp 9.
    const USUAL: &[u8] = b"\xc1\x01\x03\x01k\x07\0\0\0\0\0\0\0\xac\x02\x09\0\0\0\0\0\0\0v";

    fn record(change: impl FnOnce(&mut Object, &mut DotSet)) -> Record {
        let (value, content_type) = (Bytes::from("v"), DEFAULT_TYPE.into());
        let content = Content {
            value,
            content_type,
            metadata: vec![],
            written_at: HybridTime(9),
            expires_at: None,
            mode: WriteMode::WithContext,
            chunks: None,
        };
        let mut object =
            Object { versions: [Version { dot: DOT, content: content.into() }].into(), ..Object::default() };
        let mut dots = DOT.into();
        change(&mut object, &mut dots);
        Record { partition: PartitionId(3), body: Body::Object { key: Key::new("k").unwrap(), object, dots } }
    }

    fn content(object: &mut Object) -> &mut Content {
        Arc::make_mut(&mut object.versions[0].content)
    }

    #[test]
    fn encoding_matches_the_documented_bytes() {
        let usual = record(|_, _| {});
        assert_eq!(pack(&usual), Some([&[MARK, USUAL[1] & !ALLOCATED], &USUAL[2..]].concat()));
        assert_eq!(unpack(USUAL), Some(usual));
    }

    #[test]
    fn counter_differs_only_in_its_flag() {
        let counter = record(|object, _| content(object).mode = WriteMode::Counter);
        let bytes = [b"\xc1\x40", &USUAL[2..]].concat();
        assert_eq!(pack(&counter).as_ref(), Some(&bytes));
        assert_eq!(unpack(&bytes), Some(counter));
    }

    #[test]
    fn idempotency_record_is_packed_without_padding() {
        let mut record = record(|_, _| {});
        let Body::Object { key, .. } = &mut record.body else { unreachable!() };
        *key = Keyspace::Idempotency.key(b"k");
        let bytes = [b"\xc1\x20\x03\x01k\x00", &USUAL[5..]].concat();
        assert_eq!(pack(&record).as_ref(), Some(&bytes));
        assert_eq!(unpack(&bytes), Some(record));
    }

    #[test]
    fn unusual_records_are_not_packed() {
        let other = Dot { counter: 302, ..DOT };
        for unusual in [
            record(|object, _| object.versions.clear()),
            record(|object, _| object.versions.push(Version { dot: other, ..object.versions[0].clone() })),
            record(|object, _| object.residual.insert(other)),
            record(|object, _| content(object).metadata.push(("a".into(), "b".into()))),
            record(|_, dots| dots.insert(other)),
            record(|_, dots| *dots = DotSet::EMPTY),
        ] {
            assert_eq!(pack(&unusual), None, "{unusual:?}");
        }
    }

    #[test]
    fn truncated_input_and_unknown_flags_are_rejected() {
        assert!((0..USUAL.len() - 1).all(|length| unpack(&USUAL[..length]).is_none()));
        assert_eq!(unpack(&[&[MARK, 0x80], &USUAL[2..]].concat()), None);
        assert_eq!(unpack(&[&[MARK, PLAIN | CONDITIONAL], &USUAL[2..]].concat()), None);
    }

    #[test]
    fn write_mode_takes_one_byte_in_records_that_are_not_packed() {
        for mode in [WriteMode::Plain, WriteMode::WithContext, WriteMode::Conditional, WriteMode::Counter] {
            let bytes = rmp_serde::to_vec(&mode).unwrap();
            assert_eq!((bytes.len(), rmp_serde::from_slice::<WriteMode>(&bytes).unwrap()), (1, mode));
        }
    }

    proptest! {
        #[test]
        fn packed_record_round_trips(
            value in vec(any::<u8>(), 0..300),
            content_type in ".{0,200}|application/octet-stream",
            expires_at: Option<u64>,
            mode in proptest::sample::select(vec![WriteMode::Plain, WriteMode::WithContext, WriteMode::Conditional]),
            ) {
            let record = record(|object, _| {
                let content = content(object);
                (content.value, content.content_type, content.mode) = (value.into(), content_type, mode);
                content.expires_at = expires_at.map(WallTime);
            });
            prop_assert_eq!(PackedRecord::of(&record).unwrap().record(), record);
        }

        #[test]
        fn any_accepted_input_round_trips(at in 0..USUAL.len(), byte: u8, more in vec(any::<u8>(), 0..40)) {
            let mut bytes = [USUAL, &more].concat();
            bytes[at] = byte;
            if let Some(record) = unpack(&bytes) {
                prop_assert_eq!(unpack(&pack(&record).unwrap()), Some(record));
            }
        }
    }
}
