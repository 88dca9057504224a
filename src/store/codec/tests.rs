use super::block::decompress;
use super::*;
use crate::Body;
use dunlin_model::base::HybridTime;
use dunlin_model::causal::{Actor, Content, Dot, DotSet, Object, Version, WriteMode};
use dunlin_model::ring::PartitionId;
use proptest::prelude::*;

const ALGORITHMS: &[Compression] = &[Compression::None, Compression::Lz4, Compression::Zstd];

fn codec(choice: impl CompressionChoice + 'static) -> Codec {
    Codec::new(Arc::new(choice), DataKeys::default())
}

fn put(key: &str, value: Vec<u8>) -> Record {
    let dot = Dot { actor: Actor(7), counter: 1 };
    let content = Content {
        value: value.into(),
        content_type: "text/plain".into(),
        metadata: vec![],
        written_at: HybridTime(1),
        expires_at: None,
        mode: WriteMode::WithContext,
        chunks: None,
    };
    let object = Object { versions: [Version { dot, content: content.into() }].into(), residual: DotSet::EMPTY };
    let key = Key::new(key).unwrap();
    Record { partition: PartitionId(3), body: Body::Object { key, object, dots: dot.into() } }
}

/// Returns incompressible bytes.
fn noise(length: usize) -> Vec<u8> {
    let mut random = dunlin_model::base::Random::from_seed(length as u64);
    (0..length).map(|_| random.u64() as u8).collect()
}

proptest! {
    #[test]
    fn record_round_trips_when_compression_changes(
        pieces in proptest::collection::vec("[a-z]{1,9}", 0..200),
        written in proptest::sample::select(ALGORITHMS),
        since in proptest::sample::select(ALGORITHMS),
    ) {
        let record = put("k", pieces.join(" ").into_bytes());
        let Stored { encoding, bytes } = codec(written).encode(&record);
        prop_assert_eq!(Codec::decode(encoding, &bytes), Ok(record.clone()));
        let again = codec(since).reencode(&Key::new("k").unwrap(), encoding, bytes).unwrap();
        let smallest = [since, written].map(|each| codec(each).encode(&record)).into_iter().min_by_key(|stored| stored.bytes.len());
        prop_assert_eq!(Some(&again), smallest.as_ref());
        prop_assert_eq!(Codec::decode(again.encoding, &again.bytes), Ok(record));
    }

    #[test]
    fn decoding_arbitrary_bytes_is_safe_and_bounded(
        bytes in proptest::collection::vec(any::<u8>(), 0..300),
        compression in proptest::sample::select(ALGORITHMS),
    ) {
        let plain = decompress(compression, &bytes, 1000);
        prop_assert!(plain.is_none_or(|plain| plain.len() <= 1000));
        let record = Codec::decode(Encoding { compression, data_key: 0, has_stored_nonce: false }, &bytes);
        // A few short byte strings are valid records without fields.
        if let Ok(record) = record {
            let Stored { encoding, bytes } = codec(Compression::None).encode(&record);
            prop_assert_eq!(Codec::decode(encoding, &bytes), Ok(record));
        }
    }
}

#[test]
fn repetitive_value_is_compressed() {
    let record = put("k", b"all work and no play ".repeat(50));
    let plain = codec(Compression::None).encode(&record).bytes.len();
    for compression in &ALGORITHMS[1..] {
        let stored = codec(*compression).encode(&record);
        assert_eq!(stored.encoding.compression, *compression);
        assert!(stored.bytes.len() * 4 < plain, "{compression:?}");
    }
}

#[test]
fn small_or_incompressible_value_is_stored_uncompressed() {
    let short = put("k", b"aaaaaaaaaaaaaaaaaaaaaaaa".to_vec());
    // Only a tenth of this value is compressible.
    let dense = put("k", [noise(900), vec![7; 100]].concat());
    for record in [short, dense, put("k", noise(5000))] {
        for compression in ALGORITHMS {
            assert_eq!(codec(*compression).encode(&record), codec(Compression::None).encode(&record));
        }
    }
}

#[test]
fn block_with_wrong_length_is_rejected() {
    let record = put("k", b"all work and no play ".repeat(50));
    for compression in &ALGORITHMS[1..] {
        let Stored { encoding, bytes } = codec(*compression).encode(&record);
        let honest = u32::from_le_bytes(bytes[..4].try_into().unwrap());
        for lie in [0, honest - 1, honest + 1, MAX_PAYLOAD_BYTES as u32 + 1, u32::MAX] {
            let lying = [&lie.to_le_bytes(), &bytes[4..]].concat();
            assert_eq!(Codec::decode(encoding, &lying), Err(Undecodable::NotCompressed), "{lie}");
        }
    }
}

#[test]
fn oversized_record_is_not_compressed() {
    let plain = vec![0; MAX_PAYLOAD_BYTES + 1];
    assert_eq!(compressed(Compression::Lz4, plain).0, Compression::None);
}

#[test]
fn only_supported_flags_are_accepted() {
    for flags in 0..=u16::MAX {
        if let Some(encoding) = Encoding::of_flags(flags) {
            assert_eq!(encoding.flags(), flags);
            assert!(ALGORITHMS.contains(&encoding.compression));
        }
    }
}
