//! Turns a node with an empty data directory into the founder of a new cluster, or into a member of an existing one.
//!
//! ```text
//!   dunlin cluster invite --ticket--> dunlin serve --join TICKET
//!                                       Candidate --request (TLS pinned to the ticket's CA)--> JoinServer (issuer)
//!                                                 <--certificate, secrets, layout, policies---
//! ```
//!
//! A ticket admits nodes until it expires. The joining node authenticates the issuer by the CA fingerprint
//! in the ticket, and the issuer authenticates the node by the ticket's secret. A joined node owns no partitions until
//! a layout change assigns it some. See docs/internals/wire-protocol.md for the message formats.

mod candidate;
mod client;
mod data_directory;
mod founder;
mod pinned_verifier;
mod saved_settings;

pub use candidate::{Candidate, Prepared, prepare};
pub use data_directory::{DEFAULT_DIRECTORY, DirectoryLock, check_no_joined_nodes};
pub use dunlin_host::data_dir::join_files::load_joined_settings;
pub use founder::Founder;
pub use saved_settings::{UnsavedSettings, save_peer_address};
