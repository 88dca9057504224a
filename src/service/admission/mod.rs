//! Drives the core's decisions on peer trust, serves the operations on them, and reports problems with certificates.

mod problems;
mod service;
mod task;

pub use service::{AdmissionError, AdmissionService};
pub use task::{AdmissionTask, revocation};
