//! Limits on the resources that clients can use.

use dunlin_host::settings::{Limits, Size};
use dunlin_model::base::limits::{DEFAULT_MAX_VALUE_BYTES, MAX_INLINE_VALUE_BYTES};
use std::time::Duration;

/// Maximum number of header fields in a request.
pub const MAX_HEADERS: usize = 100;

/// Maximum size of the request line and headers in bytes. A percent-encoded key takes up to 3 KiB and a token 1 KiB.
pub const MAX_HEADER_BYTES: usize = 32 << 10;

/// Maximum size of a batch request body in bytes.
pub const MAX_BATCH_BYTES: usize = 16 << 20;

/// The configurable size, count and time limits of the HTTP API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HttpLimits {
    /// Maximum size of a value in bytes.
    pub max_value_bytes: usize,
    /// Maximum number of open connections. Each costs about 20 KiB and a file descriptor. A further connection
    /// displaces an idle or slow one.
    pub max_connections: usize,
    /// Maximum number of requests that each shard processes concurrently. A few hundred saturate a shard; more only add
    /// latency.
    pub max_requests_in_flight: usize,
    /// Maximum total size of the buffered request bodies in bytes. Raised if necessary to fit one chunk or batch.
    pub max_buffered_body_bytes: usize,
    /// Limit on the total size of the responses that wait for their clients to read, in bytes. The values of the batches
    /// in progress have a separate budget of the same size.
    pub max_buffered_response_bytes: usize,
    /// Maximum number of listing pages that are built concurrently. Each can hold about 40 MB of values.
    pub max_listings: usize,
    /// Timeout for receiving the headers of a request. Also the idle timeout of a connection.
    pub header_timeout: Duration,
    /// Timeout for receiving each 16 KiB of a request body.
    pub body_timeout: Duration,
    /// A connection is closed if the client reads no part of a response for this long.
    pub write_timeout: Duration,
    /// How long a stopping node keeps serving while it reports that it is not ready.
    pub drain_period: Duration,
    /// How long a stopping node waits for open transactions, and then again for requests in progress.
    pub shutdown_timeout: Duration,
}

fn bytes(size: Size) -> usize {
    usize::try_from(size.0).unwrap_or(usize::MAX)
}

impl HttpLimits {
    /// Returns the maximum size in bytes of a value that is received and stored whole.
    pub fn max_inline_value_bytes(&self) -> usize {
        self.max_value_bytes.min(MAX_INLINE_VALUE_BYTES)
    }
}

impl From<&Limits> for HttpLimits {
    fn from(limits: &Limits) -> Self {
        HttpLimits {
            max_value_bytes: bytes(limits.max_value_bytes),
            max_connections: limits.max_connections as usize,
            max_requests_in_flight: limits.max_requests_in_flight as usize,
            max_buffered_body_bytes: bytes(limits.max_buffered_body_bytes),
            max_buffered_response_bytes: bytes(limits.max_buffered_response_bytes),
            max_listings: limits.max_listings as usize,
            header_timeout: limits.header_timeout,
            body_timeout: limits.body_timeout,
            write_timeout: limits.write_timeout,
            drain_period: limits.drain_period,
            shutdown_timeout: limits.shutdown_timeout,
        }
    }
}

impl Default for HttpLimits {
    fn default() -> Self {
        HttpLimits {
            max_value_bytes: bytes(Size(DEFAULT_MAX_VALUE_BYTES)),
            max_connections: 10_240,
            max_requests_in_flight: 256,
            max_buffered_body_bytes: 256 << 20,
            max_buffered_response_bytes: 256 << 20,
            max_listings: 16,
            header_timeout: Duration::from_secs(30),
            body_timeout: Duration::from_secs(30),
            write_timeout: Duration::from_secs(30),
            drain_period: Duration::from_secs(5),
            shutdown_timeout: Duration::from_secs(20),
        }
    }
}
