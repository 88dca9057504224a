//! Maintains the replicated rules for peers: records keys, revokes removed nodes, ends tickets and rotates the CA.

mod issuers;
mod service;
mod task;

pub(crate) use service::{AdmissionError, AdmissionService};
pub(crate) use task::{AdmissionTask, revocation};
