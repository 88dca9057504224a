//! The encoding of the usual messages of reads and writes.
//!
//! ```text
//! | tag | kind of request | request number | form | numbers and dot sets | key and value in MessagePack |
//! ```
//!
//! These messages consist mostly of numbers, for which nested MessagePack arrays and variant names take several times as
//! many instructions. Messages with siblings, hints or refusals have no compact form.

use super::message::{
    KnownState, Message, ReadId, ReadReply, ReadRequest, ReplicateRequest, RequestId, StoreReply, Want, WriteId,
    decode_fields,
};
use super::strong_message::{StrongMessage, StrongRequest, StrongResponse};
use dunlin_model::base::Key;
use dunlin_model::base::varint::{put_varint, take_u64, take_varint};
use dunlin_model::causal::{Actor, Content, Dot, DotSet, Filled, Version, Versions};
use dunlin_model::register::VoterId;
use std::sync::Arc;

/// The first byte of a compact message.
pub(super) const COMPACT: u8 = 0xe4;

/// The kinds of requests.
const FOR_READ: u8 = 0;
const FOR_WRITE: u8 = 1;
const FOR_STRONG_KEYS: u8 = 2;
const FOR_STRONG_CHANGE: u8 = 3;

/// The forms.
const READ_VALUES: u8 = 0;
const READ_OUTLINE: u8 = 1;
const SAME: u8 = 2;
const SAME_VERSIONS: u8 = 3;
const OUTLINE: u8 = 4;
const REPLICATE: u8 = 5;
const DURABLE: u8 = 6;
const ACCEPT: u8 = 7;
const ACCEPTED: u8 = 8;
const OTHER_STRONG_REQUEST: u8 = 9;
const OTHER_STRONG_RESPONSE: u8 = 10;

/// Appends `message`. Returns `None` if it has no compact form, and the caller must then discard the appended bytes.
pub(super) fn encode(message: &Message, out: &mut Vec<u8>) -> Option<()> {
    match message {
        Message::Read(ReadRequest { request, key, known, want, layout }) => {
            put_header(out, *request, if *want == Want::Values { READ_VALUES } else { READ_OUTLINE })?;
            put_varint(out, *layout);
            out.push(known.is_some().into());
            if let Some(known) = known {
                out.extend_from_slice(&known.live_hash.to_le_bytes());
                out.extend_from_slice(&known.context_hash.to_le_bytes());
            }
            rmp_serde::encode::write(out, key).ok()?;
        }
        Message::ReadResponse { request, reply: ReadReply::Same } => put_header(out, *request, SAME)?,
        Message::ReadResponse { request, reply: ReadReply::SameVersions { context } } => {
            put_header(out, *request, SAME_VERSIONS)?;
            context.put_compact(out);
        }
        Message::ReadResponse { request, reply: ReadReply::Outline(outline) } => {
            put_header(out, *request, OUTLINE)?;
            put_outline(out, outline)?;
        }
        Message::Replicate(ReplicateRequest { request, key, state, dots, hint_for, layout }) if hint_for.is_empty() => {
            put_header(out, (*request)?, REPLICATE)?;
            put_varint(out, *layout);
            dots.put_compact(out);
            put_outline(out, state)?;
            rmp_serde::encode::write(out, &(key, state.versions.first().map(|version| &version.content))).ok()?;
        }
        Message::ReplicateResponse { request, reply: StoreReply::Durable { actor, rebuilt } } if rebuilt.is_empty() => {
            put_header(out, *request, DURABLE)?;
            out.extend_from_slice(&actor.0.to_le_bytes());
        }
        Message::Strong(message) => encode_strong(message, out)?,
        _ => return None,
    }
    Some(())
}

fn encode_strong(message: &StrongMessage, out: &mut Vec<u8>) -> Option<()> {
    match message {
        StrongMessage::Request(id, StrongRequest::Accept(partition, register)) => {
            put_header(out, RequestId::Strong(*id), ACCEPT)?;
            rmp_serde::encode::write(out, &(partition, register)).ok()
        }
        StrongMessage::Response(id, StrongResponse::Accepted(voter)) => {
            put_header(out, RequestId::Strong(*id), ACCEPTED)?;
            out.extend_from_slice(&voter.0.to_le_bytes());
            Some(())
        }
        StrongMessage::Request(id, request) => {
            put_header(out, RequestId::Strong(*id), OTHER_STRONG_REQUEST)?;
            rmp_serde::encode::write(out, request).ok()
        }
        StrongMessage::Response(id, response) => {
            put_header(out, RequestId::Strong(*id), OTHER_STRONG_RESPONSE)?;
            rmp_serde::encode::write(out, response).ok()
        }
    }
}

/// Decodes the bytes that follow [`COMPACT`]. Returns `None` if they are malformed.
pub(super) fn decode(mut bytes: &[u8]) -> Option<Message> {
    let rest = &mut bytes;
    let request = match *rest.split_off_first()? {
        FOR_READ => RequestId::Read(ReadId(take_u64(rest)?)),
        FOR_WRITE => RequestId::Write(WriteId(take_u64(rest)?)),
        FOR_STRONG_KEYS => RequestId::Strong(take_u64(rest)?),
        FOR_STRONG_CHANGE => RequestId::StrongChange(take_u64(rest)?),
        _ => return None,
    };
    match *rest.split_off_first()? {
        form @ (READ_VALUES | READ_OUTLINE) => {
            let want = if form == READ_VALUES { Want::Values } else { Want::Outline };
            let layout = take_varint(rest)?;
            let mut known = None;
            if take_flag(rest)? {
                known = Some(KnownState { live_hash: take_u64(rest)?, context_hash: take_u64(rest)? });
            }
            Some(Message::Read(ReadRequest { request, key: decode_fields(rest).ok()?, known, want, layout }))
        }
        SAME => Some(Message::ReadResponse { request, reply: ReadReply::Same }),
        SAME_VERSIONS => {
            let context = DotSet::take_compact(rest)?;
            Some(Message::ReadResponse { request, reply: ReadReply::SameVersions { context } })
        }
        OUTLINE => {
            let (context, dot) = take_outline(rest)?;
            let versions = versions_of(dot, Some(()))?;
            Some(Message::ReadResponse { request, reply: ReadReply::Outline(Filled { versions, context }) })
        }
        REPLICATE => {
            let layout = take_varint(rest)?;
            let dots = DotSet::take_compact(rest)?;
            let (context, dot) = take_outline(rest)?;
            let (key, content): (Key, Option<Content>) = decode_fields(rest).ok()?;
            let state = Filled { versions: versions_of(dot, content.map(Arc::new))?, context };
            let request = Some(request);
            Some(Message::Replicate(ReplicateRequest { request, key, state, dots, hint_for: Vec::new(), layout }))
        }
        DURABLE => {
            let reply = StoreReply::Durable { actor: Actor(take_u64(rest)?), rebuilt: Vec::new() };
            Some(Message::ReplicateResponse { request, reply })
        }
        form => decode_strong(request, form, rest).map(Message::Strong),
    }
}

fn decode_strong(request: RequestId, form: u8, mut rest: &[u8]) -> Option<StrongMessage> {
    let RequestId::Strong(id) = request else { return None };
    Some(match form {
        ACCEPT => {
            let (partition, register) = decode_fields(rest).ok()?;
            StrongMessage::Request(id, StrongRequest::Accept(partition, register))
        }
        ACCEPTED => StrongMessage::Response(id, StrongResponse::Accepted(VoterId(take_u64(&mut rest)?))),
        OTHER_STRONG_REQUEST => StrongMessage::Request(id, decode_fields(rest).ok()?),
        OTHER_STRONG_RESPONSE => StrongMessage::Response(id, decode_fields(rest).ok()?),
        _ => return None,
    })
}

fn put_header(out: &mut Vec<u8>, request: RequestId, form: u8) -> Option<()> {
    let kind = match request {
        RequestId::Read(_) => FOR_READ,
        RequestId::Write(_) => FOR_WRITE,
        RequestId::Strong(_) => FOR_STRONG_KEYS,
        RequestId::StrongChange(_) => FOR_STRONG_CHANGE,
        _ => return None,
    };
    out.extend_from_slice(&[COMPACT, kind]);
    out.extend_from_slice(&request.number().to_le_bytes());
    out.push(form);
    Some(())
}

/// Appends the context, and the dot of the only version if there is one.
fn put_outline<C>(out: &mut Vec<u8>, state: &Filled<C>) -> Option<()> {
    state.context.put_compact(out);
    match state.versions.as_slice() {
        [] => out.push(0),
        [Version { dot, .. }] => {
            out.push(1);
            out.extend_from_slice(&dot.actor.0.to_le_bytes());
            put_varint(out, dot.counter);
        }
        _ => return None,
    }
    Some(())
}

fn take_outline(rest: &mut &[u8]) -> Option<(DotSet, Option<Dot>)> {
    let context = DotSet::take_compact(rest)?;
    if !take_flag(rest)? {
        return Some((context, None));
    }
    Some((context, Some(Dot { actor: Actor(take_u64(rest)?), counter: take_varint(rest)? })))
}

fn versions_of<C>(dot: Option<Dot>, content: Option<C>) -> Option<Versions<C>> {
    match dot {
        Some(dot) => Some(Versions::from_buf([Version { dot, content: content? }])),
        None => Some(Versions::new()),
    }
}

fn take_flag(rest: &mut &[u8]) -> Option<bool> {
    match rest.split_off_first()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}
