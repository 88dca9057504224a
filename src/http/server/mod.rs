//! Accepts connections, distributes them over the shard threads, and dispatches their requests.

mod connection;
mod dispatch;
mod listener;
mod request_log;
mod routes;
mod wake_queue;

pub use connection::serve_stream;
pub use listener::{AssignedConnection, MAX_ASSIGNED_CONNECTIONS, serve, serve_assigned};
pub use routes::api;
