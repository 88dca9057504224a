//! Certificates for mutual TLS between nodes: issuing, loading and reloading.

pub mod certificates;
pub mod watcher;
