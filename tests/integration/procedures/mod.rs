//! Procedures from the guides on real nodes: backup, restore and import, and restarts in the middle of a procedure.

mod access;
mod backup;
mod certificate_problems;
mod commands;
mod drain;
mod everyday;
mod failover;
mod golden;
mod import;
mod issuers;
mod origin;
mod restarts;
mod revocation;
mod settings;
