//! Fuzz target for the stored values that a node interprets: JSON documents under a filter, and the records of large
//! values.

use super::Target;
use crate::support::messages::{chunk_list, key, new_content};
use crate::support::pieces::{joined, pieces};
use dunlin_core::large::{ChunkRanges, Entry, UploadOwner, UploadSettings};
use dunlin_model::base::{KeyPrefix, Keyspace};
use dunlin_model::causal::{ChunkList, UploadId};
use dunlin_model::filter::{Filter, IndexDefinition, Lookup, Matcher, Operator, Pointer, ValueCondition};
use serde_json::Value;

/// Maximum number of chunks taken from one list. A short list can describe billions.
const MAX_CHUNKS: usize = 256;

/// Checks that pointers agree with `serde_json`, that operators agree with each other and with indexes, that the keys
/// and records of uploads round-trip, and that a chunk list yields only its own chunks.
pub const VALUES: Target = Target { name: "values", check, seeds };

fn check(bytes: &[u8]) {
    if let [pointer, operand, document] = pieces(bytes)[..]
        && let Some(pointer) = String::from_utf8(pointer.into()).ok().and_then(|text| Pointer::try_from(text).ok())
        && let Ok(operand) = serde_json::from_slice(operand)
    {
        check_operators(None, &operand, document);
        check_operators(Some(&pointer), &operand, document);
        check_field(&pointer, &operand, document);
    }
    let name = Keyspace::Uploads.key(bytes);
    if let Some((upload, entry)) = Entry::parse(&name) {
        assert_eq!(entry.key(upload), name);
    }
    if let Ok(settings) = rmp_serde::from_slice::<UploadSettings>(bytes) {
        assert_eq!(rmp_serde::from_slice(&rmp_serde::to_vec(&settings).unwrap()).ok(), Some(settings));
    }
    if let Ok(list) = rmp_serde::from_slice(bytes) {
        check_chunks(&list);
    }
}

fn filter(field: Option<&Pointer>, operator: Operator, operand: &Value) -> Filter {
    let condition = ValueCondition { field: field.cloned(), operator, operand: operand.clone().into() };
    Filter { value: None, conditions: vec![condition] }
}

/// An invalid regular expression matches nothing.
fn matches(field: Option<&Pointer>, operator: Operator, operand: &Value, document: &[u8]) -> bool {
    Matcher::new(filter(field, operator, operand).into())
        .is_ok_and(|matcher| matcher.matches(document, &|| false) == Some(true))
}

fn check_operators(field: Option<&Pointer>, operand: &Value, document: &[u8]) {
    let [eq, ne, lt, le, gt, ge, starts_with, contains, ..] =
        Operator::ALL.map(|operator| matches(field, operator, operand, document));
    assert!(!(eq && ne));
    if Operator::Lt.check(&operand.clone().into()).is_ok() {
        assert!(!(lt && gt));
        assert_eq!([ne, le, ge], [lt || gt, lt || eq, gt || eq]);
    }
    if operand.is_string() {
        assert!((starts_with || !eq) && (contains || !starts_with));
    }
}

/// Compares the streaming selection of a field with a lookup in the parsed document.
fn check_field(pointer: &Pointer, operand: &Value, document: &[u8]) {
    let Ok(parsed) = serde_json::from_slice::<Value>(document) else { return };
    // `serde_json` gives member names with this prefix a meaning of its own.
    if String::from_utf8_lossy(document).contains("$serde_json::") {
        return;
    }
    let holds = |operator, operand: &Value| matches(Some(pointer), operator, operand, document);
    let found = parsed.pointer(pointer.as_str());
    assert!(holds(Operator::Exists, &found.is_some().into()) && !holds(Operator::Exists, &found.is_none().into()));
    let Some(found) = found else { return assert!(!holds(Operator::Eq, operand)) };
    // `found` has rounded numbers, so it is compared with a document that has the same ones.
    assert!(matches(Some(pointer), Operator::Eq, found, parsed.to_string().as_bytes()), "{found} differs from itself");
    if holds(Operator::Eq, operand) {
        let indexes = [IndexDefinition::new(KeyPrefix::default(), pointer.clone())];
        let chosen = IndexDefinition::choose(&indexes, b"", &filter(Some(pointer), Operator::Eq, operand));
        assert!(
            chosen.is_none_or(|(index, lookup)| index.term_of(document).map(Lookup::Term) == Some(lookup)),
            "an index would miss the value"
        );
    }
}

fn check_chunks(list: &ChunkList) {
    let size = list.size();
    for range in [0..size, size / 2..u64::MAX, size.saturating_sub(1)..size] {
        for chunk in ChunkRanges::new(list.clone(), range).take(MAX_CHUNKS) {
            let Some((upload, Entry::Chunk { part, index })) = Entry::parse(chunk.key()) else { panic!("{chunk:?}") };
            let start = u64::from(index) * u64::from(list.chunk_bytes.get());
            let is_listed = list.parts.iter().any(|listed| listed.id == part && start < listed.size);
            assert!(upload == list.upload && is_listed, "{chunk:?} is not in {list:?}");
        }
    }
}

fn seeds() -> Vec<(String, Vec<u8>)> {
    let document =
        r#"{"a": [1, {"b/~": 2.0}], "s": "t\u00e4xt", "n": 9007199254740993, "o": {"x": null, "y": [true]}}"#;
    let conditions = [
        ("escapes", "/a/1/b~1~0", "2"),
        ("large-number", "/n", "9007199254740992.0"),
        ("object", "/o", r#"{"y": [true], "x": null}"#),
        ("pattern", "/s", r#""^t.x{1,2}""#),
        ("whole", "", r#""{""#),
    ];
    let condition = |(name, pointer, operand)| (name, joined(&[pointer, operand, document].map(Vec::from)));
    let chunk_bytes = chunk_list().chunk_bytes;
    let settings = UploadSettings {
        owner: UploadOwner::default(),
        key: key("k"),
        attributes: new_content(),
        chunk_bytes,
        idle_ms: 1,
        retention_ms: 2,
    };
    let entry = |entry: Entry| Keyspace::Uploads.name_of(&entry.key(UploadId(7))).unwrap().to_vec();
    let records = [
        ("chunk-list", rmp_serde::to_vec(&chunk_list()).unwrap()),
        ("upload-settings", rmp_serde::to_vec(&settings).unwrap()),
        ("part-key", entry(Entry::Part(2))),
        ("chunk-key", entry(Entry::Chunk { part: 3, index: 4 })),
    ];
    conditions.map(condition).into_iter().chain(records).map(|(name, bytes)| (name.to_owned(), bytes)).collect()
}
