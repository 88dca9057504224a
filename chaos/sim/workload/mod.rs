//! Simulated clients: they generate requests, record the history, and check every response.

mod bulk;
mod bulk_readers;
mod causal_history;
mod chunked;
mod clients;
mod copies;
mod counters;
mod executions;
mod generator;
mod known_values;
mod outcomes;
mod pages;
mod quorums;
mod services;
mod strong;
mod strong_keys;
mod surviving;
mod table;

pub(crate) use bulk::{Call, ClusterIo, JobError, NodeIo, ProcessId, Source, Values, list_all, with_retries};
pub(crate) use bulk_readers::PROPOSALS;
pub(crate) use clients::{Clients, PROBE_PREFIX, RESPONSE_MARGIN};
pub(crate) use generator::{ClientRequest, Workload};
pub(crate) use services::SimKeys;
pub(crate) use strong_keys::STRONG_PREFIX;
pub(crate) use table::{
    FIRST_GROUP, TABLE_PREFIX, Table, check_random_listing, draw_key, overwrite, resolve_unknown_puts,
    write_random_change,
};
