//! Procedures from the guides on real nodes: backup and restore, and restarts in the middle of a procedure.

mod access;
mod backup;
mod confirmations;
mod continuous_backup;
mod drain;
mod export;
mod golden;
mod namespace_file;
mod namespaces;
mod restarts;
mod restore;
mod revocation;
mod settings;
