//! `--verify`: reads back every written key and checks it against the write history.

use super::connection::key_text;
use super::history::{Found, Violation, WriteHistory};
use super::report::Verification;
use super::workload::value::ValueTag;
use crate::client::{Client, Request, StatusCode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::ACCEPT;
use serde::Deserialize;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use tokio::task::spawn_local;

/// Number of concurrent reads.
const READERS: usize = 32;

/// Maximum number of failing keys that the report lists.
const MAX_EXAMPLES: usize = 10;

/// The media type that returns all siblings of a key in a JSON envelope.
const SIBLINGS: &str = "application/vnd.dunlin.siblings+json";

#[derive(Deserialize)]
struct Envelope {
    siblings: Vec<Sibling>,
}

#[derive(Deserialize)]
struct Sibling {
    value: Option<String>,
    value_b64: Option<String>,
}

struct Shared {
    client: Client,
    prefix: &'static str,
    history: WriteHistory,
    keys: Vec<u64>,
    next: Cell<usize>,
    result: RefCell<Verification>,
}

/// Reads every key in `history` with the default quorum and checks its values. Requires a `LocalSet`.
pub(super) async fn verify(
    client: Client,
    prefix: &'static str,
    history: WriteHistory,
) -> Result<Verification, String> {
    let keys = history.keys().collect();
    let state = Rc::new(Shared { client, prefix, history, keys, next: Cell::default(), result: RefCell::default() });
    let readers: Vec<_> = (0..READERS).map(|_| spawn_local(read_some(Rc::clone(&state)))).collect();
    for reader in readers {
        reader.await.map_err(|error| error.to_string())?;
    }
    Ok(state.result.take())
}

async fn read_some(state: Rc<Shared>) {
    while let Some(key) = state.keys.get(state.next.replace(state.next.get() + 1)).copied() {
        let checked = read(&state, key).await.and_then(|found| check(&state.history, key, &found));
        let mut result = state.result.borrow_mut();
        result.keys += 1;
        if let Err(what) = checked {
            result.wrong += 1;
            if result.examples.len() < MAX_EXAMPLES {
                result.examples.push(format!("{}: {what}", key_text(state.prefix, key)));
            }
        }
    }
}

async fn read(state: &Shared, key: u64) -> Result<Found, String> {
    let request = Request::get(key_text(state.prefix, key).as_bytes()).header(ACCEPT, SIBLINGS);
    let response = state.client.send(request).await.map_err(|error| error.to_string())?;
    if response.status != StatusCode::OK {
        return Err(format!("read failed with status {}", response.status.as_u16()));
    }
    found_in(&response.body, key)
}

fn found_in(envelope: &[u8], key: u64) -> Result<Found, String> {
    let envelope: Envelope =
        serde_json::from_slice(envelope).map_err(|error| format!("invalid siblings response: {error}"))?;
    let bytes = |sibling: Sibling| match (sibling.value, sibling.value_b64) {
        (Some(text), _) => Some(text.into_bytes()),
        (None, Some(encoded)) => STANDARD.decode(encoded).ok(),
        (None, None) => None,
    };
    let tag = |sibling| bytes(sibling).and_then(|value| ValueTag::read(&value)).filter(|tag| tag.key == key);
    let tags: Option<Vec<u64>> = envelope.siblings.into_iter().map(|sibling| Some(tag(sibling)?.write)).collect();
    match tags {
        None => Err("found a value that was never written to this key".into()),
        Some(writes) if writes.is_empty() => Ok(Found::Absent),
        Some(writes) => Ok(Found::Values(writes)),
    }
}

fn check(history: &WriteHistory, key: u64, found: &Found) -> Result<(), String> {
    history.check(key, found).map_err(|wrong| match wrong {
        Violation::Lost => "an acknowledged write was lost".into(),
        Violation::Stale => "found a stale value".into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Random;
    use crate::bench::workload::value::Values;

    fn envelope(tags: &[ValueTag]) -> Vec<u8> {
        let mut random = Random::from_seed(1);
        let values = Values::new("60".parse().unwrap(), &mut random);
        let encoded = tags.iter().map(|tag| {
            let mut value = Vec::new();
            values.put(&mut value, 60, *tag, &mut random);
            format!(r#"{{"value_b64":"{}"}}"#, STANDARD.encode(value))
        });
        format!(r#"{{"key":"k","siblings":[{}]}}"#, encoded.collect::<Vec<_>>().join(",")).into_bytes()
    }

    #[test]
    fn all_siblings_are_parsed_and_foreign_values_rejected() {
        let tag = |write| ValueTag { write, key: 5 };
        assert_eq!(found_in(&envelope(&[]), 5), Ok(Found::Absent));
        assert_eq!(found_in(&envelope(&[tag(3), tag(9)]), 5), Ok(Found::Values(vec![3, 9])));
        assert!(found_in(&envelope(&[tag(3)]), 6).is_err(), "the value belongs to another key");
        assert!(found_in(br#"{"siblings":[{"value":"x"}]}"#, 5).is_err());
        assert!(found_in(b"", 5).is_err());
    }
}
