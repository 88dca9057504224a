//! Drives the core's decisions on peer trust, serves the operations on them, and reports problems with certificates.

mod problems;
mod service;
mod task;

pub(crate) use service::{AdmissionError, AdmissionService};
pub(crate) use task::{AdmissionTask, revocation};
