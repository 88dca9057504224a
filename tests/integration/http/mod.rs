//! Tests of the HTTP API.

mod access;
mod api;
mod hanging_clients;
mod listing_api;
mod openapi;
#[cfg(feature = "otlp")]
mod traces;
