//! The HTTP API of a node (docs/http-api.md).
//!
//! ```text
//!  socket -> server -> service -> routes -> path, parameters, conditions, body -> Command
//!                                                                                    |  core (bounded queue)
//!  socket <- server <- answer  <- read (shown, siblings), write, problem <- Outcome
//! ```
//!
//! Owns: the words of HTTP: keys in paths, knobs, tokens as headers, statuses, problems. Must not know:
//! how a command is carried out, or which thread does it. Invariant: a status never says more than the
//! outcome did: 503 is "nothing was written", 504 on a write is "unknown", and a token covers nothing
//! the client was not shown.

mod accept;
mod access;
mod admission;
mod answer;
mod audit;
mod batch;
mod body;
mod body_budget;
mod cluster;
mod conditions;
mod core;
mod drain;
mod explain;
mod key_request;
mod layout;
mod list;
mod list_parameters;
mod namespace;
mod openapi;
mod parameters;
mod path;
mod patient;
mod peer;
mod problem;
mod read;
mod response_headers;
mod route;
mod route_parameters;
mod routes;
mod server;
mod service;
mod shown;
mod siblings;
mod state;
mod timestamp;
mod tls;
#[cfg(feature = "otlp")]
mod traces;
mod wake_queue;
mod walk;
mod write;

pub use self::core::{ClientRequest, CoreHandle, CoreRequest, REQUEST_QUEUE_CAPACITY};
pub use crate::runtime::settings::{DEFAULT_MAX_BATCH_OPERATIONS, MAX_BATCH_OPERATIONS};
pub use audit::Audit;
pub use batch::{MAX_BATCH_BYTES, MAX_BATCH_VALUE_BYTES};
pub use body_budget::BodyBudget;
pub use drain::Drain;
pub use list::MAX_LISTINGS;
pub use list_parameters::{DEFAULT_LIMIT, MAX_LIMIT};
pub use parameters::{MAX_TIMEOUT_MS, MAX_TTL_MS};
pub use problem::Code;
pub use route::permissions;
pub use server::{
    AssignedConnection, MAX_ASSIGNED_CONNECTIONS, listen, serve, serve_assigned, serve_shared, serve_stream,
};
pub use siblings::{MAX_CONFLICT_BYTES, MAX_ENVELOPE_BYTES};
pub use state::{
    BODY_TIMEOUT, HEADER_TIMEOUT, HttpAccess, HttpLimits, HttpState, MAX_BODY_BYTES_HELD, MAX_CONNECTIONS,
    MAX_HEADER_BYTES, MAX_HEADERS, TokenSecrets, WRITE_TIMEOUT, WallClock, system_wall_clock,
};
pub use tls::{HttpTls, HttpTlsFiles};
#[cfg(feature = "otlp")]
pub use traces::Traces;
pub use write::{MAX_CONTENT_TYPE_BYTES, MAX_METADATA_BYTES};
