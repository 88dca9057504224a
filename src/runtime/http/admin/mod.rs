//! The endpoints for operators: health, metrics and cluster state, layout changes, and access control.

mod access;
mod backup;
mod layout;
mod routes;
mod status;

pub(super) use routes::routes;
