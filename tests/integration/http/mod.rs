//! Tests of the HTTP API.

mod access;
mod api;
mod hanging_clients;
mod host_names;
mod openapi;
#[cfg(feature = "otlp")]
mod traces;
