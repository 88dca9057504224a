//! Generates listing requests.

use bytes::Bytes;
use dunlin_core::replication::{ListCommand, Options};
use dunlin_model::base::{Random, Time};
use dunlin_model::filter::Filter;
use dunlin_store::KeyQuery;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The number of recently written values that listings search for.
const RECENT_VALUES: usize = 24;

/// The fraction of listings that search for a value.
const FRACTION_OF_SEARCHES: f64 = 0.4;

/// A listing request in flight.
#[derive(Debug, Clone)]
pub(super) struct PageRequest {
    pub client: usize,
    pub zone: Option<u8>,
    pub query: KeyQuery,
    pub options: Options,
    pub begun: Time,
}

/// The listing requests in flight.
pub(super) struct Pages {
    random: Random,
    open: BTreeMap<u64, PageRequest>,
    values: VecDeque<Bytes>,
}

impl Pages {
    pub(super) fn new(random: Random) -> Self {
        Self { random, open: BTreeMap::new(), values: VecDeque::new() }
    }

    /// Remembers a value that a client writes.
    pub(super) fn record_value(&mut self, value: Bytes) {
        self.values.push_front(value);
        self.values.truncate(RECENT_VALUES);
    }

    /// Draws a query with a random prefix and bounds, and usually a small limit. Some search for a recent value.
    pub(super) fn next(
        &mut self,
        client: usize,
        zone: Option<u8>,
        request: u64,
        begun: Time,
        options: Options,
    ) -> ListCommand {
        let text = |text: &'static str| Bytes::from_static(text.as_bytes());
        let is_search = self.random.chance(FRACTION_OF_SEARCHES);
        let value = self.values.get(self.random.below(RECENT_VALUES as u64) as usize).filter(|_| is_search);
        let query = KeyQuery {
            filter: value.map(|value| Arc::new(Filter { value: Some(value.clone()), conditions: Vec::new() })),
            prefix: text(["", "", "key-", "key-1", "none"][self.random.below(5) as usize]),
            from: text(["", "", "key-1", "key-2", "key-5", "zz"][self.random.below(6) as usize]),
            end: text(["", "", "", "key-1", "key-3"][self.random.below(5) as usize]),
            limit: [1, 2, 3, 5, 100][self.random.below(5) as usize],
            ..KeyQuery::default()
        };
        self.open.insert(request, PageRequest { client, zone, query: query.clone(), options, begun });
        ListCommand { query, options }
    }

    /// Removes and returns `request` if it is a listing in flight.
    pub(super) fn complete(&mut self, request: u64) -> Option<PageRequest> {
        self.open.remove(&request)
    }
}
