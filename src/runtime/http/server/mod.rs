//! Accepts connections, distributes them over the shard threads, and dispatches their requests.

mod dispatch;
mod listener;
mod wake_queue;

pub use dispatch::permissions;
pub use listener::{
    AssignedConnection, MAX_ASSIGNED_CONNECTIONS, listen, serve, serve_assigned, serve_shared, serve_stream,
};
