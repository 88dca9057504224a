use super::*;
use dunlin_core::replication::{ReplicateRequest, RequestId, WriteId};
use dunlin_model::base::{HybridTime, Key, NodeId};
use dunlin_model::causal::{Actor, Content, Dot, DotSet, Filled, Version, WriteMode};

fn replicate(value: &[u8]) -> Message {
    let content = Content {
        value: Bytes::copy_from_slice(value),
        content_type: String::new(),
        metadata: Vec::new(),
        written_at: HybridTime::default(),
        expires_at: None,
        mode: WriteMode::WithContext,
        chunks: None,
    };
    Message::Replicate(ReplicateRequest {
        request: Some(RequestId::Write(WriteId(7))),
        key: Key::new(&b"key"[..]).unwrap(),
        state: Filled {
            versions: [Version { dot: Dot { actor: Actor(1), counter: 1 }, content: content.into() }].into(),
            context: DotSet::EMPTY,
        },
        dots: DotSet::EMPTY,
        hint_for: vec![NodeId(3)],
        layout: 1,
    })
}

fn fed(decoder: &mut Decoder, bytes: &[u8]) {
    bytes::BufMut::put_slice(&mut decoder.read_buffer(), bytes);
}

#[test]
fn message_round_trips_when_fed_byte_by_byte() {
    let (message, mut decoder) = (replicate(b"value"), Decoder::new(1 << 20));
    let frame = Encoder::default().encode(&message, 1 << 20).unwrap();
    for byte in &frame {
        assert_eq!(decoder.next_message(), Ok(None));
        fed(&mut decoder, &[*byte]);
    }
    assert_eq!(decoder.next_message(), Ok(Some((message, frame.len()))));
    assert_eq!(decoder.next_message(), Ok(None));
}

#[test]
fn complete_frames_are_counted_up_to_a_limit() {
    let frame = Encoder::default().encode(&replicate(b"value"), 1 << 20).unwrap();
    let mut decoder = Decoder::new(1 << 20);
    for (byte, here) in frame.repeat(3).into_iter().zip(1..) {
        fed(&mut decoder, &[byte]);
        assert_eq!(decoder.whole_frames(9), here / frame.len());
    }
    fed(&mut decoder, &[0; 1000]);
    assert_eq!(decoder.whole_frames(9), 9);
}

#[test]
fn decoder_frees_its_buffer_after_a_large_frame() {
    let message = replicate(&vec![0; RETAINED_BUFFER_BYTES]);
    let frame = Encoder::default().encode(&message, usize::MAX).unwrap();
    let mut decoder = Decoder::new(frame.len());
    for piece in frame.chunks(READ_BYTES) {
        fed(&mut decoder, piece);
    }
    assert!(decoder.next_message().unwrap().is_some());
    fed(&mut decoder, &[]);
    assert!(!decoder.buffer.try_reclaim(RETAINED_BUFFER_BYTES));
}

#[test]
fn values_are_encoded_as_binary() {
    let frame = |length| Encoder::default().encode(&replicate(&vec![0xff; length]), 1 << 20).unwrap();
    assert_eq!(frame(2000).len() - frame(1000).len(), 1000);
    assert!(frame(1000).windows(3).any(|bytes| bytes == [0xc5, 0x03, 0xe8]), "bin 16 of 1000 bytes");
}

#[test]
fn invalid_length_is_rejected_from_the_header() {
    let mut decoder = Decoder::new(100);
    fed(&mut decoder, &101u32.to_le_bytes());
    assert_eq!(decoder.next_message(), Err(FrameError::Length { length: 101, limit: 100 }));
    let mut decoder = Decoder::new(100);
    fed(&mut decoder, &[0; 4]);
    assert_eq!(decoder.next_message(), Err(FrameError::Length { length: 0, limit: 100 }));
}

#[test]
fn oversized_message_is_not_encoded() {
    let mut encoder = Encoder::default();
    let exact = encoder.encode(&replicate(&[0; 500]), 1 << 20).unwrap().len() - FRAME_HEADER_BYTES;
    assert!(encoder.encode(&replicate(&[0; 500]), exact).is_ok());
    assert!(matches!(encoder.encode(&replicate(&[0; 501]), exact), Err(FrameError::Length { .. })));
}

#[test]
fn garbage_and_deep_nesting_are_rejected() {
    for body in [vec![0xc1; 9], vec![0x91; 100_000], vec![0xff], vec![0xdd, 0xff, 0xff, 0xff, 0xff]] {
        let mut decoder = Decoder::new(1 << 20);
        fed(&mut decoder, &u32::try_from(body.len()).unwrap().to_le_bytes());
        fed(&mut decoder, &body);
        assert!(matches!(decoder.next_message(), Err(FrameError::Body(_))));
    }
}

#[test]
fn preamble_round_trips_and_invalid_ones_are_rejected() {
    let supported = VersionRange { oldest: ClusterVersion(5), newest: ClusterVersion(7) };
    let versions = NodeVersions { supported, current: ClusterVersion(6) };
    let preamble = Preamble { kind: StreamKind::Bulk, versions, boot_id: 0x0102_0304_0506_0708 };
    let bytes = preamble.encode();
    assert_eq!(&bytes, b"DNLN\x05\x07\x02\x06\x08\x07\x06\x05\x04\x03\x02\x01", "the preamble must never change");
    assert_eq!(Preamble::decode(bytes), Ok(preamble));
    let with = |at: usize, value: u8| {
        let mut other = bytes;
        other[at] = value;
        Preamble::decode(other)
    };
    assert_eq!(with(0, b'X'), Err(FrameError::BadPreamble));
    assert_eq!(with(5, 0), Err(FrameError::NoVersions));
    assert_eq!(with(6, 9), Err(FrameError::BadPreamble));
}
