//! Stages, plans and applies the layout changes that an operator requests.

mod change_resolver;
pub mod checks;
pub mod error;
pub mod service;
mod staged_file;
mod transfer_estimate;
