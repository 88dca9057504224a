//! Fuzz target for the opaque texts that clients send back: context tokens, watch cursors, and the ids of transactions
//! and uploads.

use super::Target;
use crate::support::messages::{cursor, key, transaction_id};
use dunlin_core::node::WatchCursor;
use dunlin_core::replication::{TransactionId, WatchedPrefixes};
use dunlin_model::base::Key;
use dunlin_model::base::limits::MAX_SIBLINGS;
use dunlin_model::causal::{Actor, Dot, DotSet, MAX_TOKEN_BYTES, Token, TokenSecret, UploadId};

/// Checks that only tokens signed with the cluster's secret for the same key are accepted, and that a generated token
/// is accepted and covers no dots beyond its context. Cursors and ids must round-trip.
pub const TOKEN: Target = Target { name: "token", check, seeds };

fn check(bytes: &[u8]) {
    let secrets = [1, 2].map(|byte| TokenSecret::new([byte; 32]));
    if let Ok(text) = std::str::from_utf8(bytes)
        && let Ok(token) = Token::verify(&secrets, &key("k"), text)
    {
        let made = secrets.iter().any(|secret| token.sign(secret, &key("k"), &DotSet::EMPTY) == text);
        assert!(made, "accepted a token that is not in canonical form: {text}");
    }
    check_generated(bytes, &secrets);
    check_cursor(bytes);
    let text = String::from_utf8_lossy(bytes);
    let ids =
        [text.parse::<TransactionId>().ok().map(|id| id.to_string()), UploadId::parse(&text).map(|id| id.to_string())];
    ids.iter().flatten().for_each(|id| assert_eq!(*id, text.to_ascii_lowercase()));
}

/// A fuzzer rarely finds the checksum, which any client can compute, so the input is also tried as a cursor's fields.
fn check_cursor(bytes: &[u8]) {
    let prefixes = WatchedPrefixes::new(["k"]);
    for cursor in
        WatchCursor::decode(bytes, &prefixes).into_iter().chain(rmp_serde::from_slice::<WatchCursor>(bytes).ok())
    {
        assert_eq!(WatchCursor::decode(cursor.encode(&prefixes).as_bytes(), &prefixes), Some(cursor));
    }
}

/// Builds a token from the input and checks it. Each dot takes three bytes, two of them for the actor.
fn check_generated(bytes: &[u8], secrets: &[TokenSecret]) {
    let dot = |three: &[u8; 3]| Dot {
        actor: Actor::from_random((three[0] % 4).into(), u64::from(three[0]) << 40 | u64::from(three[1])),
        counter: u64::from(three[2]) << (three[1] % 57),
    };
    let (dots, _) = bytes.as_chunks::<3>();
    let seen: DotSet = dots.iter().map(dot).collect();
    let shown: DotSet = dots.iter().map(dot).filter(|dot| seen.contains(*dot)).take(MAX_SIBLINGS).collect();
    let token = Token { context: seen.clone(), live_hash: 5 };
    let text = token.sign(&secrets[0], &key("k"), &shown);
    assert!(text.len() <= MAX_TOKEN_BYTES, "{} bytes", text.len());
    let opened = Token::verify(secrets, &key("k"), &text).expect("a freshly signed token must be accepted");
    assert!(opened.context.is_subset(&seen), "{:?} is not a subset of {seen:?}", opened.context);
    assert_eq!(opened.live_hash, token.live_hash);
    refused(secrets, &key("l"), &text);
    let at = bytes.iter().map(|byte| usize::from(*byte)).sum::<usize>() % text.len();
    refused(secrets, &key("k"), &text[..at]);
    let other = if text.as_bytes()[at] == b'A' { "B" } else { "A" };
    refused(secrets, &key("k"), &[&text[..at], other, &text[at + 1..]].concat());
}

fn refused(secrets: &[TokenSecret], key: &Key, text: &str) {
    assert!(Token::verify(secrets, key, text).is_err(), "{text} was wrongly accepted for {key}");
}

fn seeds() -> Vec<(String, Vec<u8>)> {
    let token = Token {
        context: [(1, 1), (1, 2), (2, 7)].map(|(a, c)| crate::support::messages::dot(a, c)).into_iter().collect(),
        live_hash: 5,
    };
    let signed = |byte| token.sign(&TokenSecret::new([byte; 32]), &key("k"), &DotSet::EMPTY).into_bytes();
    vec![
        ("ours".into(), signed(1)),
        ("ours-before".into(), signed(2)),
        ("foreign".into(), signed(3)),
        ("cursor".into(), cursor().encode(&WatchedPrefixes::new(["k"])).into_bytes()),
        ("cursor-fields".into(), rmp_serde::to_vec(&cursor()).unwrap()),
        ("transaction-id".into(), transaction_id().to_string().into_bytes()),
        ("upload-id".into(), UploadId(0xabc).to_string().into_bytes()),
        ("few-dots".into(), vec![1, 1, 1, 1, 1, 2, 2, 9, 7]),
        ("many-actors".into(), (0..=255).flat_map(|actor| [actor, 3, 9]).collect()),
    ]
}
