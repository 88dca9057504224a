//! The request policy of a node: what a request may do, and which commands of the core carry it out.
//!
//! ```text
//!   HTTP routes --> kv, large, watch, locks ---------------> CoreHandle ----> shards
//!               --> policies, layouts, prefixes, admission --> ControlHandle --> control thread
//! ```
//!
//! The services have typed requests and errors, and do not depend on HTTP.

mod admin;
pub mod admission;
pub mod auth;
pub mod client;
pub mod join;
pub mod kv;
pub mod large;
pub mod layouts;
pub mod locks;
pub mod policies;
pub mod prefixes;
pub mod usage;
pub mod watch;

pub use admin::AdminServices;
