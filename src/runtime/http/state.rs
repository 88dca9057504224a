//! What every request shares.

use super::audit::Audit;
use super::batch::MAX_BATCH_BYTES;
use super::body_budget::BodyBudget;
use super::core::CoreHandle;
use super::drain::Drain;
use super::list::MAX_LISTINGS;
use super::list_parameters::MAX_LIMIT;
use super::tls::HttpTls;
use crate::base::WallTime;
use crate::base::limits::DEFAULT_MAX_VALUE_BYTES;
use crate::causal::TokenSecret;
use crate::policy::Policies;
use crate::replication::Options;
use crate::runtime::access::{AccessAdmin, AnonymousAccess, Authenticator};
use crate::runtime::settings::{DEFAULT_MAX_BATCH_OPERATIONS, Limits, Size};
use crate::runtime::telemetry::metrics::Metrics;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::Semaphore;

/// Longest a client may take for a request's head, and a connection may idle between two. A stalled
/// head costs a connection; half a minute is what clients' pools expect of an idle one.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Longest a client may take for a body. A value of 1 MiB at 35 KB/s still comes through.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Longest a client may leave an answer unread before the connection is dropped: it pins the bytes.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Most client connections. Each costs about 20 KiB and a descriptor; further ones are told 503.
pub const MAX_CONNECTIONS: usize = 10_240;

/// Commands that each shard works on at once by default: a few hundred keep it busy, and more only make each of them slower
/// (docs/decisions/0061).
const MAX_REQUESTS_IN_FLIGHT: usize = 256;

/// Longest head of a request. A key of 1024 bytes is 3 KiB percent-encoded; four tokens are 4 KiB.
pub const MAX_HEADER_BYTES: usize = 32 << 10;

/// Most header fields of a request.
pub const MAX_HEADERS: usize = 100;

/// Most bytes of bodies held at once: 256 values of the default limit; further ones are told 503.
pub const MAX_BODY_BYTES_HELD: usize = 256 << 20;

/// What the API needs of its node.
#[derive(Debug)]
pub struct HttpState {
    /// The node's, which every answer carries.
    pub name: String,
    /// The way to the core.
    pub core: CoreHandle,
    /// Seal and open tokens.
    pub secrets: TokenSecrets,
    /// Where operators change the layout; none in a process that has none.
    pub layouts: Option<crate::runtime::cluster::layout_service::LayoutService>,
    /// What a request gets that does not say otherwise.
    pub defaults: Options,
    /// Bytes of bodies held at once: [`HttpLimits::bodies`].
    pub bodies: BodyBudget,
    /// Listings at once: [`HttpLimits::listings`].
    pub listings: Arc<Semaphore>,
    /// Sizes and times.
    pub limits: HttpLimits,
    /// What is counted.
    pub metrics: Arc<Metrics>,
    /// Who is let in, and where operators say so.
    pub access: HttpAccess,
    /// What clients are told the time by.
    pub wall_clock: WallClock,
    /// Whether clients are being sent away.
    pub drain: Drain,
}

/// Who is let in, and how.
#[derive(Debug)]
pub struct HttpAccess {
    /// Who is known, and what holds for which keys.
    pub authenticator: Arc<Authenticator>,
    /// Where operators change that; none in a process that has no cluster.
    pub admin: Option<AccessAdmin>,
    /// None: plain HTTP.
    pub tls: Option<Arc<HttpTls>>,
    /// Tells of changes and refusals.
    pub audit: Audit,
}

impl Default for HttpAccess {
    /// Everybody, by plain HTTP.
    fn default() -> Self {
        let gate = Arc::new(Authenticator::new(&Policies::default(), AnonymousAccess::Allowed, None));
        HttpAccess { authenticator: gate, admin: None, tls: None, audit: Audit::default() }
    }
}

/// The cluster's secrets for tokens.
#[derive(Debug, Clone)]
pub struct TokenSecrets {
    signing: TokenSecret,
    accepted: Vec<TokenSecret>,
}

/// What clients may use up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HttpLimits {
    /// Largest value, in bytes.
    pub max_value_bytes: usize,
    /// Most connections at once.
    pub max_connections: usize,
    /// Most commands that each shard works on at once.
    pub max_requests_in_flight: usize,
    /// Longest head of a request, in bytes.
    pub max_header_bytes: usize,
    /// Most bytes of bodies held at once, unless one body may be longer.
    pub max_held_body_bytes: usize,
    /// Most operations of a batch.
    pub max_batch_operations: usize,
    /// Longest body of a batch.
    pub max_batch_bytes: usize,
    /// Most keys of one page of a listing.
    pub max_page_keys: usize,
    /// Most listings at once.
    pub max_listings: usize,
    /// Head of a request, or idling before it.
    pub header_timeout: Duration,
    /// Body of a request.
    pub body_timeout: Duration,
    /// An answer that nobody reads.
    pub write_timeout: Duration,
}

impl TokenSecrets {
    /// `sealing` makes tokens; `previous` is still accepted, during a rotation.
    pub fn new(sealing: TokenSecret, previous: Option<TokenSecret>) -> TokenSecrets {
        let accepted = std::iter::once(sealing.clone()).chain(previous).collect();
        TokenSecrets { signing: sealing, accepted }
    }

    /// The secret for new tokens.
    pub fn signing(&self) -> &TokenSecret {
        &self.signing
    }

    /// The secrets whose tokens are believed.
    pub fn accepted(&self) -> &[TokenSecret] {
        &self.accepted
    }
}

impl HttpLimits {
    /// Room for the bodies of all requests together: at least for the longest one.
    pub fn bodies(&self) -> BodyBudget {
        BodyBudget::new(self.max_held_body_bytes.max(self.max_value_bytes).max(self.max_batch_bytes))
    }

    /// Room for the listings of all clients.
    pub fn listings(&self) -> Arc<Semaphore> {
        Arc::new(Semaphore::new(self.max_listings))
    }
}

impl From<&Limits> for HttpLimits {
    fn from(limits: &Limits) -> Self {
        let bytes = |size: Size| usize::try_from(size.0).unwrap_or(usize::MAX);
        HttpLimits {
            max_value_bytes: bytes(limits.max_value_bytes),
            max_connections: limits.max_connections as usize,
            max_requests_in_flight: limits.max_requests_in_flight as usize,
            max_header_bytes: bytes(limits.max_header_bytes),
            max_held_body_bytes: bytes(limits.max_held_body_bytes),
            max_batch_operations: limits.max_batch_operations as usize,
            max_batch_bytes: bytes(limits.max_batch_bytes),
            max_page_keys: limits.max_page_keys as usize,
            max_listings: limits.max_listings as usize,
            header_timeout: limits.header_timeout,
            body_timeout: limits.body_timeout,
            write_timeout: limits.write_timeout,
        }
    }
}

impl Default for HttpLimits {
    fn default() -> Self {
        HttpLimits {
            max_value_bytes: DEFAULT_MAX_VALUE_BYTES,
            max_connections: MAX_CONNECTIONS,
            max_requests_in_flight: MAX_REQUESTS_IN_FLIGHT,
            max_header_bytes: MAX_HEADER_BYTES,
            max_held_body_bytes: MAX_BODY_BYTES_HELD,
            max_batch_operations: DEFAULT_MAX_BATCH_OPERATIONS,
            max_batch_bytes: MAX_BATCH_BYTES,
            max_page_keys: MAX_LIMIT,
            max_listings: MAX_LISTINGS,
            header_timeout: HEADER_TIMEOUT,
            body_timeout: BODY_TIMEOUT,
            write_timeout: WRITE_TIMEOUT,
        }
    }
}

/// Tells the time of day. Nothing but chaos hands in another one than [`system_wall_clock`].
pub type WallClock = fn() -> WallTime;

/// The machine's wall clock; the epoch itself if it is set before that.
pub fn system_wall_clock() -> WallTime {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    WallTime(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}
