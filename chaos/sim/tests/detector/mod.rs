//! Simulates only the failure detector, with up to 16,384 nodes in one thread and in virtual time.
//!
//! A [`World`] runs a [`Case`] with packet loss, stalls and crashes. It produces [`Results`]: detection times, false
//! positives and estimated traffic. The same case always gives the same results.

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
