//! QUIC endpoint setup and connection handling, shared by the data transport, the failure detector and the join
//! protocol.

pub(crate) mod accept;
mod ack_frequency;
pub(crate) mod admission;
pub(crate) mod close;
pub(crate) mod counters;
mod delay_window;
pub(crate) mod dual_stack;
pub(crate) mod endpoint;
pub mod limits;
pub(crate) mod refusal;
mod runtime;
pub(crate) mod slots;
pub(crate) mod steering;
mod trickle;
