//! Prefetching for a batch of inputs, so that their cache misses overlap.

use super::context::{Context, Input, StoreResponse};
use super::coordinator::Coordinator;
use super::local::LocalStore;
use crate::replication::{Message, ReadRequest, ReplicateRequest, RequestId};

/// Finds the key that each of `inputs` refers to, if any, and loads its state into the CPU cache.
pub(super) fn prefetch_keys(cx: &Context, store: &LocalStore, coordinator: &Coordinator, inputs: &[Input]) {
    let mut appended = store.appended_keys();
    let keys = inputs.iter().filter_map(|input| match input {
        Input::Store { response: StoreResponse::Appended { .. }, .. } => appended.next().flatten(),
        Input::Command { command, .. } => Some(&command.key),
        Input::Message { message, .. } => match message {
            Message::Read(ReadRequest { key, .. }) | Message::Replicate(ReplicateRequest { key, .. }) => Some(key),
            Message::ReadResponse { request: RequestId::Write(id), .. } => coordinator.key_of(*id),
            _ => None,
        },
        _ => None,
    });
    store.prefetch(cx.view.layout(), keys);
}
