//! The stream of a peer: frames of messages.

use super::Target;
use super::memory::within;
use super::messages::messages;
use bytes::BufMut;
use dunlin::replication::Message;
use dunlin::runtime::transport::limits::READ_BYTES;
use dunlin::runtime::transport::{Decoder, Encoder, FrameError};

/// Longest frame that the reader takes.
const MAX_FRAME_BYTES: usize = 1 << 20;

/// What a message in memory may take for each byte of its frame: an empty list is one byte there and three words here, and a
/// list that grows is there twice for a moment.
const MEMORY_PER_BYTE: usize = 80;

/// What it may take besides: the reader's buffer, and the room that serde makes for what a list announces.
const MEMORY_BYTES: usize = 8 << 20;

/// Whole messages come out, the same however the stream was cut; each has a frame of its own; what is announced costs nothing.
pub const FRAMES: Target = Target { name: "frames", check: judge, seeds };

fn judge(bytes: &[u8]) {
    judge_stream(bytes);
    // Seldom does a fuzzer find the length that belongs in front of a body.
    judge_stream(&framed(bytes));
}

fn judge_stream(stream: &[u8]) {
    let most = MEMORY_BYTES + MEMORY_PER_BYTE * stream.len();
    let (messages, error) = within(most, || read(stream.chunks(READ_BYTES)));
    assert_eq!(read(stream.chunks(stream.len() / 3 + 1)), (messages.clone(), error), "it depends on how it was cut");
    for message in messages {
        let frame = Encoder::default().encode(&message, usize::MAX).expect("what was read can be written");
        assert_eq!(read(frame.chunks(READ_BYTES)), (vec![message], None));
    }
}

/// Every message up to the first that is none, and what is wrong with that.
fn read<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> (Vec<Message>, Option<FrameError>) {
    let (mut decoder, mut messages) = (Decoder::new(MAX_FRAME_BYTES), Vec::new());
    for piece in pieces {
        piece.chunks(READ_BYTES).for_each(|piece| decoder.room().put_slice(piece));
        loop {
            match decoder.next_message() {
                Ok(Some((message, _))) => messages.push(message),
                Ok(None) => break,
                Err(error) => return (messages, Some(error)),
            }
        }
    }
    (messages, None)
}

/// The message of one body, if it is one: read as the transport reads it.
pub(crate) fn message(body: &[u8]) -> Option<Message> {
    read(framed(body).chunks(READ_BYTES)).0.pop()
}

fn framed(body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_le_bytes(), body].concat()
}

/// The bodies of all kinds, and one stream.
fn seeds() -> Vec<(String, Vec<u8>)> {
    let bodies: Vec<Vec<u8>> = messages().iter().map(|message| rmp_serde::to_vec(message).unwrap()).collect();
    let stream = bodies.iter().take(5).flat_map(|body| framed(body)).collect();
    let numbered = bodies.into_iter().enumerate().map(|(number, body)| (format!("message-{number:02}"), body));
    numbered.chain([("stream".to_owned(), stream)]).collect()
}
