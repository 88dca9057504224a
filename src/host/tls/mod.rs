//! Certificates for mutual TLS between nodes: issuing, loading and reloading.

pub mod admission;
pub mod certificates;
pub mod client_certificate;
pub mod inspect;
pub mod refusals;
pub mod watcher;
