//! Rust clients for the HTTP API.
//!
//! Applications should use [`Cluster`], which discovers nodes, routes requests by key and fails over. [`Client`] sends
//! each request exactly once and is meant for tools and tests. [`Transaction`] and [`Lock`] work on strong keys.
//! [`Upload`] and [`Download`] transfer values of any size with bounded memory. [`Changes`] reads a history.
//!
//! Both distinguish a request that was never sent from one whose outcome is unknown. A write with an unknown outcome is
//! retried only if the caller allows it, or if it has an [idempotency key](Request::idempotency_key).
//!
//! A client belongs to one cluster for its whole life, and returns only responses from the nodes of that cluster. See
//! [`Client::for_cluster`].

mod changes;
mod cluster;
mod cluster_map;
mod combiner;
mod connection;
mod delete_prefix;
mod held_locks;
mod identity;
mod key_order;
mod large;
mod operation;
mod placement;
mod proximity;
mod query;
mod read_result;
mod request;
mod request_error;
mod request_limit;
mod retry;
mod security;
mod strong;
mod strong_keys;
mod task;
mod update;
mod watch;

pub use changes::{ChangeQuery, Changes, ChangesError, Since};
pub use cluster::Cluster;
pub use connection::{
    Client, ClientError, FetchError, IDLE_TIMEOUT, MAX_IDLE_PER_NODE, MAX_RESPONSE_BYTES, RESPONSE_TIMEOUT,
    ResponseBody,
};
pub use dunlin_api::{Change, ChangeKind, ChangePage, ChangedValue, PreviousValue, Timestamp};
pub use dunlin_api::{Role, ScopedToken, ScopedTokenRequest, TimeToLive, TxnResults};
pub use dunlin_model::base::ClusterId;
pub use dunlin_model::filter::{JsonText, Operator};
pub use dunlin_model::ring::HistoryShard;
pub use hyper::header::HeaderName;
pub use hyper::{HeaderMap, Method, StatusCode, Uri};
pub use identity::{DifferentClusters, WrongCluster};
pub use large::{Download, DownloadPosition, Upload, UploadOptions};
pub use placement::Placement;
pub use query::{Condition, ConditionError, Found, Listed, Query, QueryPage, skipped_warning};
pub use read_result::{OmittedSibling, ReadResult, Sibling};
pub use request::{InvalidResponse, Request, Response, escaped, key_path};
pub use request_error::{Problem, RequestError};
pub use retry::{InDoubt, RetryPolicy};
pub use security::Security;
pub use strong::{Lock, OneShot, Transaction, TransactionOptions};
pub use watch::{Watch, WatchEvent, WatchOptions};
