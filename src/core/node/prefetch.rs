//! What a turn's inputs will look at, fetched into the processor's cache all at once (decision 0075).
//!
//! A key's partition, clocks, slot and head lie in as many pages, and are seldom in the cache. Handling an input waits for one after the
//! other; loads that nothing depends on wait side by side.

use super::replica::Replica;
use super::shard::Shard;
use super::{Input, StoreResponse};
use crate::base::Key;
use crate::replication::Message;
use smallvec::SmallVec;
use std::hint::black_box;

/// Most keys of a turn, some 100 KiB of the cache. What was fetched for more would be gone before its input is handled.
const MAX_KEYS: usize = 64;

impl Shard {
    /// Changes nothing.
    pub(super) fn prefetch(&self, inputs: &[Input]) {
        let mut appended = self.appends.keys();
        let keys = inputs.iter().filter_map(|input| match input {
            Input::Store { response: StoreResponse::Appended { .. }, .. } => appended.next().flatten(),
            input => self.key_of(input),
        });
        let layout = self.view.layout();
        let mut wanted: SmallVec<[(&Replica, u64); MAX_KEYS]> = SmallVec::new();
        for key in keys.take(MAX_KEYS) {
            let partition = layout.partitioning.of(key);
            black_box(layout.primaries(partition).first().copied());
            wanted.extend(self.replicas.get(partition).map(|replica| (replica, key.hash64())));
        }
        // Two rounds: the second needs what the first has fetched.
        wanted.iter().for_each(|(replica, _)| replica.prefetch());
        wanted.iter().for_each(|(replica, hash)| replica.prefetch_key(*hash));
    }

    /// The key whose state an input is likely to need.
    fn key_of<'a>(&'a self, input: &'a Input) -> Option<&'a Key> {
        match input {
            Input::Command { command, .. } => Some(&command.key),
            Input::Message { message: Message::Read { key, .. } | Message::Replicate { key, .. }, .. } => Some(key),
            Input::Message { message: Message::ReadResponse { request, .. }, .. } => {
                self.writes.get(request).map(|write| &write.key)
            }
            _ => None,
        }
    }
}
