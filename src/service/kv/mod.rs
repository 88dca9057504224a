//! The typed key-value API between a protocol front end (HTTP) and the core.
//!
//! ```text
//!   Operation, ... --> execution --> preparation --> progress --> CoreHandle --> shard drivers
//!                      orders the    admits and      claims,           |
//!                      list          authorizes      charges, runs     v
//!   Reply, ... <---------------------------------------------------- reply: counts and converts
//! ```
//!
//! This module does not depend on HTTP. It guarantees that a context token never covers a version that was not returned to
//! the client (write-context rule).

mod attributes;
mod authorization;
mod calls;
mod config;
mod error;
mod execution;
mod history;
mod idempotency;
mod key_order;
mod key_value;
mod listing;
mod preconditions;
mod preparation;
mod prepared_put;
mod progress;
mod reply;
mod request;
mod response;
mod space;
mod spans;
mod transactions;
mod uuids;

pub use crate::client::Trace;
pub use attributes::{
    AttributeError, DEFAULT_CONTENT_TYPE, HeaderError, MAX_CONTENT_TYPE_BYTES, MAX_METADATA_BYTES, MAX_METADATA_FIELDS,
    MAX_STORED_HEADER_BYTES, MAX_TTL_MS, StoredHeaders, Ttl, ValueAttributes, stored_header, stored_headers,
    user_metadata,
};
pub(crate) use authorization::KeyAccess;
pub use config::ServiceConfig;
pub use dunlin_core::listing::{ListDetail, ListItem, ListPage, ListedValues};
pub use dunlin_core::replication::{KeyView, Sibling};
pub use error::ServiceError;
pub use history::{HistoryRequest, read_history};
pub use idempotency::{check_idempotent, claim_generated_key};
pub use key_value::KeyValueService;
pub(crate) use listing::listing_error;
pub use listing::{Listing, Plan};
pub use preconditions::{EntityTags, Preconditions};
pub use prepared_put::PreparedPut;
pub use request::{
    Charging, GetRequest, KeyOrigin, ListRequest, Operation, Purpose, RequestOptions, Selection, TransactionRequest,
    Write, WriteRequest,
};
pub use response::{Acks, ReadResponse, ReadStatus, Reply, Response, WriteResponse};
pub use transactions::{TransactionStep, Transactions, abort_revoked_transactions};
