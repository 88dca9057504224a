//! Tests of the HTTP API.

mod access;
mod api;
mod hanging_clients;
mod openapi;
#[cfg(feature = "otlp")]
mod traces;
