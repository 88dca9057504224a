//! Checks and instrumentation that apply to every request, whether or not it goes through the router.

pub(super) mod access;
pub(super) mod cors;
mod host;
#[cfg(feature = "otlp")]
pub(super) mod traces;
