//! Floor 5: clients of the HTTP API. `Cluster` is for programs: it finds the nodes, sends a request to one that has the key, and to
//! another if that one fails. `Client` sends a request once, for the command line and chaos; `Lane` is for the benchmark.
//!
//! Owns: connections kept open per node, keys in paths, telling "never sent" from "unknown". Must not
//! know: what a value means to its caller. Invariant: a write that may have happened is not sent again unless its caller allows it.

mod cluster;
mod cluster_map;
mod connection;
mod delivery;
mod lane;
mod placement;
mod reading;
mod request;
mod request_error;
mod security;

pub use cluster::{Cluster, RetryPolicy};
pub use connection::{Client, ClientError, IDLE_TIMEOUT, MAX_IDLE_PER_NODE, MAX_RESPONSE_BYTES, RESPONSE_TIMEOUT};
pub use delivery::InDoubt;
pub use hyper::{HeaderMap, Method, StatusCode, Uri};
pub use lane::{Lane, LaneAnswer, Lanes};
pub use placement::Placement;
pub use reading::{ReadResult, Sibling};
pub use request::{Request, Response, escaped, key_path};
pub use request_error::{Problem, RequestError};
pub use security::Security;
