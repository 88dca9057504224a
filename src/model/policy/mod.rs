//! Cluster-wide policies: one small replicated document, and the namespace settings stored in it.
//!
//! ```text
//!   "namespace/logs/"  (time, writer)  "{...}"
//!   "token/4f1c..."    (time, writer)  tombstone
//! ```
//!
//! [`Policies`] is a replicated map that every node stores in full. Merging is commutative, associative and
//! idempotent, and never restores a removed entry. Values are opaque text, so a node can replicate entries that only a
//! newer release can parse. [`parse_namespaces`] interprets the namespace entries; the runtime interprets users and
//! tokens. See docs/internals/policies.md.

mod compression;
mod document;
mod entry;
mod limits;
mod namespace;
mod peers;
mod quorum;
mod updates;

pub use crate::base::{KeyPrefix, PrefixError, PrefixMap};
pub use compression::Compression;
pub use document::{Policies, PolicyEdit, PolicyEntries, REVOKED_CERTIFICATE, entries_of_layout};
pub use entry::PolicyEntry;
pub use limits::{AUTHENTICATION_ENTRY, KindLimit, MAX_DOCUMENT_BYTES, PolicyError};
pub use namespace::{
    BlindWrites, Conflicts, DefaultTtl, HISTORY_FROM_FIELD, HISTORY_SEED_FIELD, INHERITS_FIELD, Namespace, Namespaces,
    namespace_entry_name, parse_namespaces,
};
pub use peers::{AfterRemoval, NodeKeys, PeerRules, PolicyChange, Revocation, StoredTicket};
pub use quorum::Quorum;
pub use updates::PolicyVersion;
