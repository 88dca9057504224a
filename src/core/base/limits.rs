//! Fixed limits that are the same on every node.

/// Maximum key length in bytes. Bounds the memory of the keys retained for recent dots and hints.
pub const MAX_KEY_BYTES: usize = 1024;

/// Maximum total size of one key's versions, in bytes. An object is stored as one record of at most 256 MiB, which must
/// also hold the key and the causal context.
pub const MAX_OBJECT_BYTES: usize = 252 << 20;

/// The highest actor epoch, which has 20 bits. With one actor GC round every ten minutes it is reached after twenty
/// years, and actor GC then stops.
pub const MAX_EPOCH: u64 = (1 << 20) - 1;

/// Highest configurable value size in bytes. [`MAX_SIBLINGS`] such values with their metadata must fit in one object.
pub const MAX_VALUE_BYTES: usize = 3 << 20;

/// Maximum size in bytes of a version's encoded content type and metadata.
pub const MAX_VERSION_OVERHEAD_BYTES: usize = 64 << 10;

const _: () = assert!(MAX_SIBLINGS * (MAX_VALUE_BYTES + MAX_VERSION_OVERHEAD_BYTES) <= MAX_OBJECT_BYTES);

/// Default limit on the value size in bytes. A record is always written, sent and cached as a whole.
pub const DEFAULT_MAX_VALUE_BYTES: usize = 1 << 20;

/// Maximum number of siblings that a client write may leave. Every read transfers all of them.
pub const MAX_SIBLINGS: usize = 64;

/// Longest timeout that a client may request, in milliseconds. Also bounds how long write acknowledgements are counted.
pub const MAX_TIMEOUT_MS: u64 = 60_000;

/// Maximum number of operations waiting for one key to be read from disk. Further requests fail with 503.
pub const MAX_WAITING_PER_KEY: usize = 1024;

/// Maximum number of client requests in flight per shard. Further requests fail immediately with 503.
pub const MAX_OPEN_COMMANDS: usize = 16_384;
