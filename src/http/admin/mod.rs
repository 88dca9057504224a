//! The endpoints for operators: health, metrics and cluster state, layout changes, and access control.

mod access;
mod admission;
mod backup;
mod commits;
mod histories;
mod layout;
mod losses;
mod metrics;
mod namespace_plan;
mod namespaces;
mod routes;
mod status;
mod strong;

pub(super) use routes::routes;
