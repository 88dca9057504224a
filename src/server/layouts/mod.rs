//! Stages, plans and applies the layout changes that an operator requests.

pub(crate) mod checks;
pub(crate) mod service;
mod staged_file;
mod transfer_estimate;
