//! The typed key-value API between a protocol front end (HTTP) and the core.
//!
//! ```text
//!   GetRequest, WriteRequest, ... --> KeyValueService --> CoreHandle --> shard drivers
//!                                     1. authorize the caller
//!                                     2. verify context tokens
//!                                     3. apply namespace defaults
//! ```
//!
//! This module does not depend on HTTP. It guarantees that a context token never covers a version that was not returned to
//! the client (write-context rule).

mod attributes;
mod batch;
mod config;
mod counters;
mod error;
mod history;
mod idempotency;
mod key_value;
mod listing;
mod mode;
mod preconditions;
mod prepared_write;
mod request;
mod response;
mod spans;
mod transactions;
mod updates;
mod uuids;

pub use attributes::{
    AttributeError, DEFAULT_CONTENT_TYPE, HeaderError, MAX_CONTENT_TYPE_BYTES, MAX_METADATA_BYTES, MAX_METADATA_FIELDS,
    MAX_STORED_HEADER_BYTES, MAX_TTL_MS, StoredHeaders, Ttl, ValueAttributes, stored_header, stored_headers,
    user_metadata,
};
pub use batch::BatchExecutor;
pub use config::ServiceConfig;
pub use counters::Counters;
pub use dunlin_core::listing::{ListDetail, ListItem, ListPage, ListedValues};
pub use dunlin_core::replication::{KeyView, Sibling};
pub use error::ServiceError;
pub use history::{HistoryRequest, read_history};
pub use key_value::{KeyValueService, PreparedPut};
pub use listing::{Listing, Plan};
pub use mode::check_idempotent;
pub use preconditions::{EntityTags, Preconditions};
pub use request::{GetRequest, ListRequest, Operation, RequestOptions, Selection, Update, WriteRequest};
pub use response::{
    Acks, ConditionMode, IncrementResponse, OperationReply, ReadResponse, ReadStatus, Reply, WriteResponse,
};
pub use transactions::{
    TransactionRequest, TransactionResponse, TransactionStep, Transactions, abort_revoked_transactions,
};
