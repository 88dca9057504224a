//! Tests of the HTTP API.

mod access;
mod api;
mod attributes;
mod client_certificates;
mod compat;
mod cross_origin;
mod hanging_clients;
mod host_names;
mod isolation;
mod leaks;
mod openapi;
mod patches;
#[cfg(feature = "otlp")]
mod traces;
