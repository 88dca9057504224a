//! The HTTP API of a node (docs/reference/http-api.md).
//!
//! ```text
//!  socket --> server --+--> /kv/<key> ---------+--> middleware --> kv --> service --> core
//!                      +--> routing (axum) ----+              +--> admin, console, docs
//! ```
//!
//! - `server`: accepts connections and dispatches requests.
//! - `connections`: tracks the open connections and chooses the ones to shed.
//! - `routing`: builds the axum router from a list of routes.
//! - `middleware`: authentication, authorization and cross-site checks.
//! - `kv`, `uploads`, `watch`, `compat`: the handlers of the data routes.
//! - `admin`, `console`, `docs`: the routes for operators, the web console and the API documentation.
//! - `scoped_tokens`: the route that creates scoped tokens.
//! - `streaming`: large values and byte ranges in request and response bodies.
//! - `protocol`: parsing of paths, queries and bodies, and construction of responses.
//!
//! Status codes are exact about writes: 503 means that nothing was written, and 504 means that the outcome is unknown.

mod admin;
mod audit;
mod compat;
mod connections;
mod console;
mod docs;
mod idempotency;
mod kv;
mod limits;
mod log_limit;
mod middleware;
mod operations;
mod peer;
mod protocol;
mod routing;
mod scoped_tokens;
mod server;
mod state;
mod streaming;
mod tls;
mod uploads;
mod watch;

pub use kv::{MAX_BATCH_VALUE_BYTES, MAX_CONFLICT_BYTES};
pub use limits::{HttpLimits, MAX_BATCH_BYTES, MAX_HEADER_BYTES, MAX_HEADERS};
#[cfg(feature = "otlp")]
pub use middleware::traces::Traces;
pub use protocol::body_budget::BodyBudget;
pub use routing::Api;
pub use server::{AssignedConnection, MAX_ASSIGNED_CONNECTIONS, api, serve, serve_assigned, serve_stream};
pub use state::HttpState;
pub use tls::{HttpTls, HttpTlsFiles};
