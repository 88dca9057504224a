//! Stages, plans and applies the layout changes that an operator requests.

mod change_resolver;
pub(crate) mod checks;
pub(crate) mod error;
pub(crate) mod service;
mod staged_file;
mod transfer_estimate;
