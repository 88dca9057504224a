//! HTTP building blocks that the handlers share: request parsing, body buffering, responses and errors.

pub mod accept;
pub(super) mod body;
pub(super) mod body_budget;
pub(super) mod caching;
pub(super) mod digest;
pub mod endpoint;
pub(super) mod last_modified;
pub mod path;
pub mod problem;
pub(super) mod request_headers;
pub mod response;
pub(super) mod templates;
pub(super) mod values;
