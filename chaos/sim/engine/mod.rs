//! The discrete-event engine: virtual time, the event queue, random streams, the trace and the counters.

mod context;
mod counters;
mod event;
mod mailbox;
mod packet;
mod polling;
mod queue;
mod trace;

pub(crate) use context::{Context, Phase, Stream};
pub use counters::Counters;
pub(crate) use event::{Event, Gossip, Job, ProcessEvent, StoreResponses};
pub(crate) use mailbox::Mailbox;
pub(crate) use packet::{Packet, fingerprint};
pub(crate) use polling::poll_until_idle;
pub(crate) use trace::NO_NODE;
pub use trace::Verbosity;
