//! How a node with an empty directory becomes a member: a ticket, one question, one answer.
//!
//! ```text
//!   operator: cluster invite --ticket--> operator: serve --join TICKET
//!                                         Candidate --request, over TLS pinned to the ticket--> Desk (the issuer)
//!                                                   <--certificate, secrets, layout------------ Book: used tickets
//! ```
//!
//! Owns: tickets, the exchange (docs/wire-protocol.md has it byte by byte), the issuer's list of used
//! tickets, the files a joined node begins with. Must not know: placement; a joined node owns nothing until the
//! layout says so. Invariant: a ticket lets in one node, once, before it expires (decision 0042); nothing
//! is believed of the other side before the pinned authority, or the ticket's secret, has proved it.

mod candidate;
mod client;
mod message;
mod pinned_verifier;
mod server;
mod ticket;
mod used_tickets;

pub use crate::runtime::data_dir::join_files::load_joined_settings;
pub use candidate::{Candidate, Prepared, prepare};
pub use ticket::{Invitation, Ticket, TicketError};

pub(super) use server::JoinServer;
