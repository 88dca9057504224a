//! The failure detector alone: up to ten thousand of them in one thread, in virtual time, from one seed.
//!
//! ```text
//!  Case --> World: Queue ---> Host (a detector, its process, its Links)
//!             |  ^    |
//!     deaths -+  |    +---> Wire (loss, delay, handshakes, bytes)
//!     stalls ----+    +---> Ledger (who knew of which death when, who was condemned falsely) --> Figures
//! ```
//!
//! Owns: time, the network's faults and its price in bytes, deaths, stalls, and the count of what
//! detectors got right and wrong. Must not know: how a detector comes to its verdicts. Invariant: the
//! same case gives the same figures.

mod case;
mod command;
mod detection_log;
mod host;
mod links;
mod queue;
mod results;
mod table;
mod wire;
mod world;

#[cfg(test)]
mod tests;

pub use case::{Case, Connections};
pub use command::DetectorCommand;
pub use results::Results;
pub use world::World;
