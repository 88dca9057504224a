//! Clients that put and delete disjoint sets of keys until the node exits.

use super::model::{KeyState, Model};
use super::node::Node;
use dunlin::base::Random;
use dunlin::client::{Client, Method, Request};
use std::time::{Duration, Instant};

/// Number of concurrent clients.
const CLIENTS: u64 = 8;

/// Keys per client. With few keys, segments soon qualify for compaction.
const KEYS: u64 = 5;

/// Maximum value length. A 1 MiB segment fills after about 200 writes.
const VALUE_BYTES: u64 = 10_000;

/// Writes until the node exits or the time limit passes. Returns the model of the written keys.
pub(super) async fn run(node: &mut Node, seed: u64, longest: Duration) -> Result<Model, String> {
    let until = Instant::now() + longest;
    let mut writers = tokio::task::JoinSet::new();
    for number in 0..CLIENTS {
        let random = Random::from_seed(seed.rotate_left(8) ^ number);
        writers.spawn(write(node.client()?, number, random, until));
    }
    let mut model = Model::default();
    while let Some(written) = writers.join_next().await {
        model.merge(written.map_err(|error| format!("a client task failed: {error}"))?);
    }
    Ok(model)
}

async fn write(client: Client, number: u64, mut random: Random, until: Instant) -> Model {
    let mut model = Model::default();
    for sequence in 0u64.. {
        if Instant::now() > until {
            break;
        }
        let key = format!("client-{number}-key-{}", random.below(KEYS));
        let state = (!random.chance(0.2)).then(|| {
            let mut value = format!("{key} {sequence} ").into_bytes();
            value.resize(random.between(value.len() as u64, VALUE_BYTES) as usize, b'.');
            value
        });
        if write_one(&client, &mut model, &key, state).await == WriteResult::Unknown {
            break;
        }
    }
    model
}

/// The result of one write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteResult {
    /// The write was acknowledged.
    Done,
    /// The write was refused with this status and had no effect.
    Refused(u16),
    /// There was no response, or the response leaves the outcome unknown.
    Unknown,
}

/// Puts `state`, or deletes the key if it is `None`, and records the result in the model.
pub(super) async fn write_one(client: &Client, model: &mut Model, key: &str, state: KeyState) -> WriteResult {
    model.begin(key, state.clone());
    let request = match state {
        Some(value) => Request::put(key.as_bytes(), value),
        None => Request::delete(key.as_bytes()),
    };
    match client.send(request.query("w", "1")).await.map(|response| response.status.as_u16()) {
        // A 404 for a delete also means that the key is absent.
        Ok(200..=299 | 404) => {
            model.done(key);
            WriteResult::Done
        }
        Ok(status @ (429 | 503 | 507)) => {
            model.refused(key);
            WriteResult::Refused(status)
        }
        _ => WriteResult::Unknown,
    }
}

/// Reads every key and checks it against the model. Returns the number of keys read.
pub(super) async fn read_back(client: &Client, model: &Model) -> Result<u64, String> {
    let mut read = 0;
    for key in model.keys() {
        let response = client.send(Request::raw(Method::GET, dunlin::client::key_path(key.as_bytes()))).await;
        let response = response.map_err(|error| format!("reading {key}: {error}"))?;
        let found = match response.status.as_u16() {
            200 => Some(response.body.to_vec()),
            404 => None,
            status => return Err(format!("reading {key}: {status}")),
        };
        model.check(key, &found)?;
        read += 1;
    }
    Ok(read)
}
