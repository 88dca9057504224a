//! Procedures from the guides on real nodes: backup and restore, and restarts in the middle of a procedure.

mod access;
mod backup;
mod drain;
mod golden;
mod restarts;
mod settings;
