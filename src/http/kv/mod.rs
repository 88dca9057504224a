//! The key-value endpoints. They translate between HTTP and the types of [`service`](dunlin_service::kv).

mod batch;
mod batch_results;
mod conditions;
mod explain;
mod headers;
mod history;
mod key_response;
mod list;
mod list_query;
mod locks;
mod multipart;
mod parameters;
mod query;
mod read;
mod representation;
mod routes;
mod transactions;
mod txn;
mod value;

pub use batch_results::MAX_BATCH_VALUE_BYTES;
pub(super) use history::routes as history_routes;
pub use read::MAX_CONFLICT_BYTES;
pub(super) use routes::{QUORUM_ERRORS, WRITE_ERRORS, WRITE_HEADERS, lock_routes, routes, transaction_routes};
pub(super) use value::{handle_key, key_endpoint, write_response};

// An upload is a write in several requests, which are parsed like a PUT.
pub(super) use batch::{decode, parse_ttl};
pub(super) use headers::{invalid_attribute, preconditions, validate_attributes};
pub(super) use parameters::{BEGIN_UPLOAD, COMPLETE_UPLOAD, UPLOADS};
pub(super) use query::{KeyQuery, digits, explain_bare_timeout, lifetime_ms};
