//! Creates tickets, and admits the nodes that present them. `dunlin-server` has the side of the joining node.

mod invite;
pub mod message;
mod server;
pub mod ticket;
mod used_tickets;

pub use invite::{InviteError, TicketIssuer};
pub use server::JoinServer;
