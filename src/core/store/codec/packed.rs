//! The short form of the usual record: one write of one value (docs/storage-format.md, decision 0065).

use crate::base::{HybridTime, Key, WallTime};
use crate::causal::{Actor, Content, Dot, DotSet, Object, Version};
use crate::ring::PartitionId;
use crate::store::varint::{put_varint, take_bytes, take_varint};
use crate::store::{Body, Record};
use bytes::Bytes;
use std::sync::Arc;

/// The first byte: the one that MessagePack never uses.
const MARK: u8 = 0xc1;

/// Flag: the store's own counter is that of the dot.
const MINTED: u8 = 1;
/// Flag: a content type follows. Without it the type is [`USUAL_TYPE`].
const TYPED: u8 = 2;
/// Flag: a time of expiry follows.
const EXPIRES: u8 = 4;

/// Part of the format, whatever HTTP may come to take for a value without a type.
const USUAL_TYPE: &str = "application/octet-stream";

/// Most bytes besides key, type and value: mark, flags, actor, time, and five numbers.
const MAX_OTHER_BYTES: usize = 2 + 8 + 8 + 5 * 10;

/// A record in one piece of memory, a third of what it takes unpacked.
#[derive(Debug, Clone)]
pub struct PackedRecord(Box<[u8]>);

impl PackedRecord {
    /// None unless it is one version without metadata and leftover, which brings its own dot and no other.
    pub fn of(record: &Record) -> Option<PackedRecord> {
        pack(record).map(|bytes| PackedRecord(bytes.as_slice().into()))
    }

    /// The record again; its value is copied.
    pub fn record(&self) -> Record {
        unpack(&self.0).expect("these bytes were packed here, and have been nowhere else")
    }

    /// How long it is.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }
}

/// The short form, if the record has one.
pub(super) fn pack(record: &Record) -> Option<Vec<u8>> {
    let Body::Object { key, object: Object { versions, residual: leftover }, dots, allocated: minted } = &record.body
    else {
        return None;
    };
    let [Version { dot, content }] = versions.as_slice() else { return None };
    let Content { value, content_type, metadata, written_at, expires_at } = &**content;
    let is_one_write = *dots == DotSet::from(*dot) && minted.is_none_or(|minted| minted == dot.counter);
    if !is_one_write || !leftover.is_empty() || !metadata.is_empty() {
        return None;
    }
    let content_type = Some(content_type).filter(|content_type| *content_type != USUAL_TYPE);
    let flags = minted.map_or(0, |_| MINTED) | content_type.map_or(0, |_| TYPED) | expires_at.map_or(0, |_| EXPIRES);
    let mut out = Vec::with_capacity(MAX_OTHER_BYTES + key.as_bytes().len() + content.bytes());
    out.extend_from_slice(&[MARK, flags]);
    put_varint(&mut out, record.partition.0.into());
    put_counted(&mut out, key.as_bytes());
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

/// Does it say that it is in the short form?
pub(super) fn is_packed(bytes: &[u8]) -> bool {
    bytes.first() == Some(&MARK)
}

/// The record; none if these bytes are not the short form of one.
pub(super) fn unpack(mut bytes: &[u8]) -> Option<Record> {
    let rest = &mut bytes;
    let &[MARK, flags] = take_bytes(rest, 2)? else { return None };
    if flags & !(MINTED | TYPED | EXPIRES) != 0 {
        return None;
    }
    let partition = PartitionId(take_varint(rest)?.try_into().ok()?);
    let key = Key::new(take_counted(rest)?).ok()?;
    let dot = Dot { actor: Actor(take_u64(rest)?), counter: take_varint(rest)? };
    let written_at = HybridTime(take_u64(rest)?);
    let content_type = if flags & TYPED == 0 { USUAL_TYPE } else { str::from_utf8(take_counted(rest)?).ok()? };
    let expires_at = if flags & EXPIRES == 0 { None } else { Some(WallTime(take_varint(rest)?)) };
    let (value, content_type) = (Bytes::copy_from_slice(rest), content_type.to_owned());
    let content = Arc::new(Content { value, content_type, metadata: Vec::new(), written_at, expires_at });
    let object = Object { versions: [Version { dot, content }].into(), residual: DotSet::EMPTY };
    let minted = (flags & MINTED != 0).then_some(dot.counter);
    Some(Record { partition, body: Body::Object { key, object, dots: dot.into(), allocated: minted } })
}

fn put_counted(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn take_counted<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let count = take_varint(rest)?.try_into().ok()?;
    take_bytes(rest, count)
}

fn take_u64(rest: &mut &[u8]) -> Option<u64> {
    take_bytes(rest, 8)?.try_into().ok().map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    const DOT: Dot = Dot { actor: Actor(7), counter: 300 };

    /// Partition 3, key `k`, value `v`, written at 9.
    const USUAL: &[u8] = b"\xc1\x01\x03\x01k\x07\0\0\0\0\0\0\0\xac\x02\x09\0\0\0\0\0\0\0v";

    fn record(change: impl FnOnce(&mut Object, &mut DotSet, &mut Option<u64>)) -> Record {
        let (value, content_type) = (Bytes::from("v"), USUAL_TYPE.into());
        let content = Content { value, content_type, metadata: vec![], written_at: HybridTime(9), expires_at: None };
        let mut object =
            Object { versions: [Version { dot: DOT, content: content.into() }].into(), ..Object::default() };
        let (mut dots, mut minted) = (DOT.into(), Some(DOT.counter));
        change(&mut object, &mut dots, &mut minted);
        Record {
            partition: PartitionId(3),
            body: Body::Object { key: Key::new("k").unwrap(), object, dots, allocated: minted },
        }
    }

    fn content(object: &mut Object) -> &mut Content {
        Arc::make_mut(&mut object.versions[0].content)
    }

    #[test]
    fn the_bytes_are_those_of_the_format() {
        let usual = record(|_, _, _| {});
        assert_eq!((pack(&usual).as_deref(), unpack(USUAL)), (Some(USUAL), Some(usual)));
    }

    #[test]
    fn what_the_short_form_cannot_say_is_not_packed() {
        let other = Dot { counter: 302, ..DOT };
        for unusual in [
            record(|object, _, _| object.versions.clear()),
            record(|object, _, _| object.versions.push(Version { dot: other, ..object.versions[0].clone() })),
            record(|object, _, _| object.residual.insert(other)),
            record(|object, _, _| content(object).metadata.push(("a".into(), "b".into()))),
            record(|_, dots, _| dots.insert(other)),
            record(|_, dots, _| *dots = DotSet::EMPTY),
            record(|_, _, minted| *minted = Some(other.counter)),
        ] {
            assert_eq!(pack(&unusual), None, "{unusual:?}");
        }
    }

    #[test]
    fn what_ends_before_its_value_or_has_unknown_flags_is_no_record() {
        assert!((0..USUAL.len() - 1).all(|length| unpack(&USUAL[..length]).is_none()));
        assert_eq!(unpack(&[&[MARK, 8], &USUAL[2..]].concat()), None);
    }

    proptest! {
        #[test]
        fn what_is_packed_comes_back(
            value in vec(any::<u8>(), 0..300),
            content_type in ".{0,200}|application/octet-stream",
            expires_at: Option<u64>,
            own in proptest::option::of(Just(DOT.counter)),
        ) {
            let record = record(|object, _, minted| {
                let content = content(object);
                (content.value, content.content_type) = (value.into(), content_type);
                (content.expires_at, *minted) = (expires_at.map(WallTime), own);
            });
            prop_assert_eq!(PackedRecord::of(&record).unwrap().record(), record);
        }

        #[test]
        fn whatever_is_taken_for_a_record_is_one(at in 0..USUAL.len(), byte: u8, more in vec(any::<u8>(), 0..40)) {
            let mut bytes = [USUAL, &more].concat();
            bytes[at] = byte;
            if let Some(record) = unpack(&bytes) {
                prop_assert_eq!(unpack(&pack(&record).unwrap()), Some(record));
            }
        }
    }
}
