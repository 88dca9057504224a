//! Benchmarks of encoding and decoding the peer messages of a PUT and a GET, without framing.

use super::samples::{actor, dot, filled, key, new_content};
use super::{Case, Operation, operation};
use dunlin::causal::DotSet;
use dunlin::replication::{
    Command, Condition, Eligibility, KnownState, Message, Operation as KeyOperation, Options, ReadId, ReadReply,
    ReadRequest, ReplicateRequest, RequestId, StoreReply, Want, WriteId,
};
use serde::{Deserialize, Serialize};
use std::hint::black_box;

/// The cases of this group.
pub const CASES: &[Case] = &[
    case("forward a put: encode", || encode(forward())),
    case("forward a put: decode", || decode(&forward())),
    case("read: encode", || encode(read())),
    case("read: decode", || decode(&read())),
    case("read response, same: encode", || encode(response(ReadReply::Same))),
    case("read response, same: decode", || decode(&response(ReadReply::Same))),
    case("read response, state: encode", || encode(response(state()))),
    case("read response, state: decode", || decode(&response(state()))),
    case("replicate: encode", || encode(replicate())),
    case("replicate: decode", || decode(&replicate())),
    case("replicated: encode", || encode(replicated())),
    case("replicated: decode", || decode(&replicated())),
];

const fn case(name: &'static str, prepare: fn() -> Operation) -> Case {
    Case { group: "codec", name, rounds: 1000, prepare }
}

/// Encodes into a reused buffer, as the transport does.
fn encode(message: Message) -> Operation {
    let mut buffer = Vec::new();
    operation(move || {
        buffer.clear();
        let mut serializer = rmp_serde::Serializer::new(&mut buffer);
        black_box(&message).serialize(&mut serializer).expect("encoding cannot fail");
        buffer.len()
    })
}

fn decode(message: &Message) -> Operation {
    let bytes = rmp_serde::to_vec(message).expect("encoding cannot fail");
    operation(move || {
        let mut deserializer = rmp_serde::Deserializer::from_read_ref(black_box(&bytes));
        Message::deserialize(&mut deserializer).expect("the bytes are an encoded message")
    })
}

fn forward() -> Message {
    let operation = KeyOperation::Write { content: Some(new_content()), seen: None, condition: Condition::Always };
    let command = Command { key: key(1), operation, options: Options::default() };
    Message::Forward { request: 1 << 20, command, eligibility: Eligibility::Complete }
}

fn read() -> Message {
    let known = KnownState { live_hash: u64::MAX / 3, context_hash: u64::MAX / 5 };
    Message::Read(ReadRequest {
        request: RequestId::Read(ReadId(1 << 20)),
        key: key(1),
        known: Some(known),
        want: Want::Values,
        layout: 1,
    })
}

fn response(reply: ReadReply) -> Message {
    Message::ReadResponse { request: RequestId::Read(ReadId(1 << 20)), reply }
}

fn state() -> ReadReply {
    ReadReply::State(filled(dot(0, 1000)))
}

/// Returns a message that replicates the full state of a key.
pub(crate) fn replicate() -> Message {
    let dot = dot(0, 1000);
    let (state, dots) = (filled(dot), DotSet::from(dot));
    Message::Replicate(ReplicateRequest {
        request: Some(RequestId::Write(WriteId(1 << 20))),
        key: key(1),
        state,
        dots,
        hint_for: Vec::new(),
        layout: 1,
    })
}

fn replicated() -> Message {
    let reply = StoreReply::Durable { actor: actor(1), rebuilt: Vec::new() };
    Message::ReplicateResponse { request: RequestId::Write(WriteId(1 << 20)), reply }
}
