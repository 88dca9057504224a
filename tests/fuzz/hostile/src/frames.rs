//! Fuzz target for the framed message stream from a peer.

use super::Target;
use crate::support::memory::within;
use crate::support::messages::messages;
use bytes::BufMut;
use dunlin_core::replication::Message;
use dunlin_runtime::transport::limits::READ_BYTES;
use dunlin_runtime::transport::{Decoder, Encoder, FrameError};

/// Largest frame that the decoder accepts.
const MAX_FRAME_BYTES: usize = 1 << 20;

/// Memory allowed per input byte. An empty list takes one byte on the wire and three words in memory, and a growing
/// list is briefly allocated twice.
const MEMORY_PER_BYTE: usize = 80;

/// Fixed memory allowance for the read buffer and for the capacity that serde reserves from a length prefix.
const MEMORY_BYTES: usize = 8 << 20;

/// Checks that decoding does not depend on how the stream is split, that decoded messages round-trip, and that a false
/// length prefix cannot exhaust memory.
pub const FRAMES: Target = Target { name: "frames", check, seeds };

fn check(bytes: &[u8]) {
    check_stream(bytes);
    // A fuzzer rarely finds the correct length prefix, so also try the input as a frame body.
    check_stream(&framed(bytes));
}

fn check_stream(stream: &[u8]) {
    let max_bytes = MEMORY_BYTES + MEMORY_PER_BYTE * stream.len();
    let (messages, error) = within(max_bytes, || read(stream.chunks(READ_BYTES)));
    assert_eq!(
        read(stream.chunks(stream.len() / 3 + 1)),
        (messages.clone(), error),
        "decoding depends on how the stream is split"
    );
    for message in messages {
        let frame = Encoder::default().encode(&message, usize::MAX).expect("a decoded message must be encodable");
        assert_eq!(read(frame.chunks(READ_BYTES)), (vec![message], None));
    }
}

/// Returns the messages before the first invalid frame, and the error for that frame.
fn read<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> (Vec<Message>, Option<FrameError>) {
    let (mut decoder, mut messages) = (Decoder::new(MAX_FRAME_BYTES), Vec::new());
    for piece in pieces {
        piece.chunks(READ_BYTES).for_each(|piece| decoder.read_buffer().put_slice(piece));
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

/// Decodes a frame body as the transport does. Returns `None` if it is not a valid message.
pub(crate) fn message(body: &[u8]) -> Option<Message> {
    read(framed(body).chunks(READ_BYTES)).0.pop()
}

fn framed(body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_le_bytes(), body].concat()
}

/// Returns the body of every kind of message, and one stream of several frames.
fn seeds() -> Vec<(String, Vec<u8>)> {
    let encode = |message: &Message| {
        let mut body = Vec::new();
        message.encode(&mut body).unwrap();
        body
    };
    let bodies: Vec<Vec<u8>> = messages().iter().map(encode).collect();
    let stream = bodies.iter().take(5).flat_map(|body| framed(body)).collect();
    let numbered = bodies.into_iter().enumerate().map(|(number, body)| (format!("message-{number:02}"), body));
    numbered.chain([("stream".to_owned(), stream)]).collect()
}
