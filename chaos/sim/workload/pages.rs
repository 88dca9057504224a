//! Generates listing requests.

use bytes::Bytes;
use dunlin_core::base::{Random, Time};
use dunlin_core::replication::{ListCommand, Options};
use dunlin_core::store::KeyQuery;
use std::collections::BTreeMap;

/// A listing request in flight.
#[derive(Debug, Clone)]
pub(super) struct PageRequest {
    pub client: usize,
    pub query: KeyQuery,
    pub options: Options,
    pub begun: Time,
}

/// The listing requests in flight.
pub(super) struct Pages {
    random: Random,
    open: BTreeMap<u64, PageRequest>,
}

impl Pages {
    pub(super) fn new(random: Random) -> Self {
        Self { random, open: BTreeMap::new() }
    }

    /// Draws a query with a random prefix and start key, and usually a small limit.
    pub(super) fn next(&mut self, client: usize, request: u64, begun: Time, options: Options) -> ListCommand {
        let text = |text: &'static str| Bytes::from_static(text.as_bytes());
        let query = KeyQuery {
            prefix: text(["", "", "key-", "key-1", "none"][self.random.below(5) as usize]),
            from: text(["", "", "key-1", "key-2", "key-5", "zz"][self.random.below(6) as usize]),
            limit: [1, 2, 3, 5, 100][self.random.below(5) as usize],
        };
        self.open.insert(request, PageRequest { client, query: query.clone(), options, begun });
        ListCommand { query, options }
    }

    /// Removes and returns `request` if it is a listing in flight.
    pub(super) fn complete(&mut self, request: u64) -> Option<PageRequest> {
        self.open.remove(&request)
    }
}
