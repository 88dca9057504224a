//! The limits of the policy document. Each kind of entry has its own, so that one kind cannot displace another.

/// Maximum length of an entry name, in bytes. A name is a kind followed by an escaped key prefix or id.
pub(super) const MAX_NAME_BYTES: usize = 1024;

/// Maximum length of a written value, in bytes. Enough for a user with several dozen grants.
pub(super) const MAX_VALUE_BYTES: usize = 8 << 10;

/// Maximum total size of the live entries, in bytes. The response to a join contains all of them.
pub const MAX_DOCUMENT_BYTES: usize = 14 << 20;

/// The part of the document that only entries without a [`KindLimit`] can use, such as revocations and the keys of nodes.
pub(super) const RESERVED_BYTES: usize = 1 << 20;

/// Maximum number of tombstones. When the oldest is pruned, the horizon advances to its time.
pub(super) const MAX_TOMBSTONES: usize = 4096;

/// Each side of a network partition can fill its own document, so decoding allows much larger ones than writing.
pub(super) const MAX_DECODED_BYTES: usize = 4 * MAX_DOCUMENT_BYTES;
pub(super) const MAX_DECODED_ENTRIES: usize = 1 << 17;

/// The entry that keeps authentication on without credentials. Every entry under `token/` turns authentication on, but this
/// one is not a token, and does not count as one.
pub const AUTHENTICATION_ENTRY: &str = "token/authentication-required";

/// The limit on new entries of one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KindLimit {
    /// The part of their names before the slash.
    pub kind: &'static str,
    /// Their maximum number.
    pub entries: usize,
    /// The maximum total size of their names and values.
    pub bytes: usize,
    remedy: &'static str,
}

impl KindLimit {
    /// Returns the limit that applies to the entry `name`, if any.
    pub fn of(name: &str) -> Option<KindLimit> {
        let limit = |kind, entries, bytes, remedy| Some(KindLimit { kind, entries, bytes, remedy });
        match name.split_once('/')?.0 {
            "token" if name == AUTHENTICATION_ENTRY => None,
            "token" => limit("token", 16_384, 6 << 20, "revoke some, or wait until some expire"),
            "user" => limit("user", 4096, 2 << 20, "remove some"),
            "namespace" => limit("namespace", 4096, 2 << 20, "remove some"),
            "certificate" => limit("certificate", 4096, 1 << 20, "revoke some"),
            "ticket" => limit("ticket", 2048, 1 << 20, "revoke some, or wait until some expire"),
            "restore" => limit("restore", 256, 1 << 20, "complete or abandon some"),
            _ => None,
        }
    }
}

/// Why a write or a received document was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// The name is empty or longer than 1,024 bytes.
    #[error("the name is {0} bytes long; it must be 1 to {MAX_NAME_BYTES} bytes")]
    Name(usize),
    /// The value is longer than 8 KiB.
    #[error("the entry is {0} bytes long; the limit is {MAX_VALUE_BYTES} bytes")]
    Value(usize),
    /// There would be too many entries of one kind.
    #[error("the cluster would exceed its limit of {} {}s; {}", .0.entries, .0.kind, .0.remedy)]
    TooMany(KindLimit),
    /// The entries of one kind would be too large.
    #[error("the cluster would exceed its limit of {} bytes for all {}s; {}", .0.bytes, .0.kind, .0.remedy)]
    TooLarge(KindLimit),
    /// The document would exceed this number of bytes.
    #[error("the cluster would exceed its limit of {0} bytes for all namespaces, users and tokens; remove some")]
    Full(usize),
    /// An update found no entry.
    #[error("the entry was removed before the change could be made")]
    Removed,
    /// The node cannot save the change.
    #[error("the disk of this node is full, so the change was not made; free some space or use another node")]
    DiskFull,
    /// The change is in force on this node, but no majority has confirmed that it has saved the change.
    #[error(
        "the change is in force on this node, but is not durable yet: {acks} of the {required} required nodes have saved it. \
         It spreads when the other nodes are reachable; repeat the request then to confirm it"
    )]
    NotDurable {
        /// The number of nodes of the layout that have saved the change.
        acks: usize,
        /// The size of the quorum.
        required: usize,
    },
    /// The change is durable, but a node that has not confirmed it may serve clients without credentials indefinitely.
    #[error(
        "the change is durable, but only {acks} of the {required} nodes have confirmed that authentication is on, and the \
         others may still serve anyone. `dunlin cluster status` shows them. Start or remove them, and repeat the request"
    )]
    Unconfirmed {
        /// The number of nodes on which the change is in force.
        acks: usize,
        /// The number of nodes that may be serving clients.
        required: usize,
    },
}

impl PolicyError {
    /// Returns the number of entries or bytes that a change would have exceeded, if removing other entries can help.
    pub fn exceeded_limit(self) -> Option<usize> {
        match self {
            PolicyError::TooMany(limit) => Some(limit.entries),
            PolicyError::TooLarge(limit) => Some(limit.bytes),
            PolicyError::Full(bytes) => Some(bytes),
            PolicyError::Name(_)
            | PolicyError::Value(_)
            | PolicyError::Removed
            | PolicyError::DiskFull
            | PolicyError::NotDurable { .. }
            | PolicyError::Unconfirmed { .. } => None,
        }
    }
}
