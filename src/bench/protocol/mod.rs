//! Minimal clients for Dunlin and for the systems that it is compared with.
//!
//! Each client sends one request at a time in the system's native protocol. General client libraries would take CPU
//! time from nodes on the same machine, and a different amount for each system.

mod dunlin;
mod error;
mod etcd;
mod etcd_json;
mod http;
mod redis;
pub(super) mod socket;

pub(crate) use error::RequestError;
use socket::Socket;

/// The protocol of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Dunlin,
    Etcd,
    EtcdJson,
    Redis,
    /// Like `Redis`, but a write waits until the primary and one replica have synced it.
    Valkey,
}

/// A request in any protocol. Keys must need no escaping in URLs or JSON.
#[derive(Debug, Clone, Copy)]
pub(super) enum Request<'a> {
    Get {
        key: &'a str,
    },
    /// `version` is that of an earlier read of the key.
    Put {
        key: &'a str,
        value: &'a [u8],
        version: Option<&'a Version>,
    },
    /// Writes a key only if it is absent.
    Create {
        key: &'a str,
        value: &'a [u8],
    },
    Delete {
        key: &'a str,
    },
    /// Adds 1 to a counter.
    Increment {
        key: &'a str,
    },
    /// Lists up to `limit` keys without values. `end` is the key that follows them if none was deleted. Fails if it
    /// finds fewer than `expected`.
    Scan {
        prefix: &'a str,
        start: &'a str,
        end: &'a str,
        limit: u32,
        expected: usize,
    },
    /// Reads and writes keys atomically if all keys in `compares` exist.
    Transaction {
        compares: &'a [String],
        reads: &'a [String],
        writes: &'a [(String, &'a [u8])],
    },
    /// Gets, puts or deletes in one batch or pipeline. Fails if any of them does.
    Batch(&'a [Request<'a>]),
}

/// The parts of a successful response that the benchmark uses.
#[derive(Debug, Default)]
pub(super) struct Response {
    pub(super) outcome: Outcome,
    pub(super) version: Option<Version>,
}

/// The state of a key that a read saw, encoded as the protocol sends it with a write.
#[derive(Debug)]
pub(super) struct Version(Vec<u8>);

/// The outcome of a successful request.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    #[default]
    Done,
    /// A read found no value.
    Miss,
    /// A read found several values.
    Siblings,
}

/// The parts of a request that are the same throughout a run.
#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) protocol: Protocol,
    /// HTTP header lines, each with its line ending.
    pub(super) headers: Vec<u8>,
    /// Query string for Dunlin's single-key requests.
    pub(super) query: String,
    /// Whether writes to Dunlin have an idempotency key.
    pub(super) is_idempotent: bool,
}

impl Request<'_> {
    fn is_read(&self) -> bool {
        match self {
            Request::Get { .. } | Request::Scan { .. } => true,
            Request::Batch(requests) => requests.iter().all(Request::is_read),
            _ => false,
        }
    }
}

impl Endpoint {
    /// Sends `request` once and reads the whole response. The socket is unusable after cancellation.
    pub(super) async fn send(&self, socket: &mut Socket, request: Request<'_>) -> Result<Response, RequestError> {
        match self.protocol {
            Protocol::Dunlin => dunlin::send(socket, self, request).await,
            Protocol::Etcd => etcd::send(socket, request).await,
            Protocol::EtcdJson => etcd_json::send(socket, self, request).await,
            Protocol::Redis | Protocol::Valkey => redis::send(socket, self.protocol, request).await,
        }
    }
}

#[cfg(test)]
mod tests;
