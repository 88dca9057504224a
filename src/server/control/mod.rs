//! The control thread, which runs failure detection, layout changes and policy replication.
//!
//! It has its own async runtime and UDP socket, so client load cannot delay the failure detector.

mod addresses;
pub(crate) mod former_peers;
mod gossip_gate;
mod member_log;
mod requests;
pub(crate) mod settings_check;
mod skew_log;
pub(crate) mod task;
pub(crate) mod thread;
