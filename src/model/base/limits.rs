//! Fixed limits that are the same on every node.

use std::time::Duration;

/// Maximum key length in bytes. Bounds the memory of the keys retained for recent dots and hints.
pub const MAX_KEY_BYTES: usize = 1024;

/// Maximum length in bytes of any key, including internal ones.
pub const MAX_STORED_KEY_BYTES: usize = MAX_KEY_BYTES + 35;

/// Maximum length of the key of an entry in a key file. In an index, a header and a term precede the key of a client.
pub const MAX_ENTRY_KEY_BYTES: usize = MAX_KEY_BYTES + 284;

/// Maximum total size of one key's versions, in bytes. An object is stored as one record of at most 256 MiB, which must
/// also hold the key and the causal context.
pub const MAX_OBJECT_BYTES: usize = 252 << 20;

/// The highest actor epoch, which has 20 bits. With one actor GC round every ten minutes it is reached after twenty
/// years, and actor GC then stops.
pub const MAX_EPOCH: u64 = (1 << 20) - 1;

/// Maximum size in bytes of a value that is stored in its key's record, which is always written, sent and cached as a
/// whole. A larger value is stored in chunks of this size.
pub const MAX_INLINE_VALUE_BYTES: usize = 1 << 20;

/// Maximum size in bytes of a version's encoded content type and metadata.
pub const MAX_VERSION_OVERHEAD_BYTES: usize = 64 << 10;

const _: () = assert!(MAX_SIBLINGS * (MAX_INLINE_VALUE_BYTES + MAX_VERSION_OVERHEAD_BYTES) <= MAX_OBJECT_BYTES);

/// Default limit on the value size in bytes.
pub const DEFAULT_MAX_VALUE_BYTES: u64 = 5 << 30;

/// The highest number of a part of an upload.
pub const MAX_UPLOAD_PARTS: u16 = 10_000;

/// Maximum number of siblings that a client write may leave. Every read transfers all of them.
pub const MAX_SIBLINGS: usize = 64;

/// Maximum total size in bytes of the siblings that a client write may leave. A larger key would fill the queues of peers.
pub const MAX_SIBLING_BYTES: usize = 8 * (MAX_INLINE_VALUE_BYTES + MAX_VERSION_OVERHEAD_BYTES);

/// Longest timeout that a client may request, in milliseconds. Also bounds how long write acknowledgements are counted.
pub const MAX_TIMEOUT_MS: u64 = 60_000;

/// Maximum number of operations waiting for one key to be read from disk. Further requests fail with 503.
pub const MAX_WAITING_PER_KEY: usize = 1024;

/// Maximum number of client requests in flight per shard. Further requests fail immediately with 503.
pub const MAX_OPEN_COMMANDS: usize = 16_384;

/// Maximum number of strong key prefixes. Every request compares its key with all of them.
pub const MAX_STRONG_PREFIXES: usize = 256;

/// Maximum number of counter prefixes. Every request compares its key with all of them.
pub const MAX_COUNTER_PREFIXES: usize = 256;

/// Maximum number of namespaces with partition keys. Every request compares its key with all of them.
pub const MAX_PARTITION_RULES: usize = 256;

/// Maximum number of namespaces with a history. Each adds about 40 bytes to every round of a register.
pub const MAX_HISTORIES: usize = 64;

/// Maximum number of segments of a partition key, after the prefix of its namespace.
pub const MAX_PARTITION_SEGMENTS: u8 = 16;

/// Maximum number of distinct keys that a transaction may read or write.
pub const MAX_TRANSACTION_KEYS: usize = 128;

/// Maximum total size in bytes of the values that a transaction writes, and of those that a one-shot transaction reads.
pub const MAX_TRANSACTION_BYTES: usize = 4 << 20;

/// Maximum size in bytes of the values that the conditions of a transaction examine. Each condition counts its value.
pub const MAX_EXAMINED_BYTES: usize = 16 << 20;

/// Maximum size in bytes of a value that a transaction writes.
pub const MAX_TRANSACTION_VALUE_BYTES: usize = 1 << 20;

/// Maximum number of nested levels of an interactive transaction, including the outermost.
pub const MAX_TRANSACTION_DEPTH: usize = 64;

/// Maximum number of open interactive transactions that one node holds.
pub const MAX_OPEN_TRANSACTIONS: usize = 768;

/// Maximum memory in bytes for the reads and writes that the interactive transactions on one node buffer.
pub const MAX_OPEN_TRANSACTION_BYTES: usize = 256 << 20;

/// How long the locks of a transaction outlive its coordinator.
pub const TRANSACTION_LEASE: Duration = Duration::from_secs(3);

/// How long an idempotency record is kept, in milliseconds. Clients are promised ten minutes, and the rest allows for
/// timeouts and clock skew.
pub const IDEMPOTENCY_RECORD_TTL_MS: u64 = 15 * 60_000;

/// Maximum size of the cursor of a history in bytes. It has room for the longest position in each of 32,768 partitions.
pub const MAX_HISTORY_CURSOR_BYTES: usize = 448 << 10;

/// A cursor of up to this many bytes fits into a URL, and leaves room for a key and the headers.
pub const MAX_URL_CURSOR_BYTES: usize = 24 << 10;
