//! Building blocks of single-decree Paxos (Lamport, "Paxos Made Simple", 2001).
//!
//! The types here are independent of the value being decided, of the message format and of storage. The caller
//! persists an [`Acceptor`] before it responds, and implements the proposer.

mod acceptor;
mod ballot;

pub use acceptor::{Acceptor, Vote};
pub use ballot::Ballot;
