//! HTTP building blocks that the handlers share: request parsing, body buffering, responses and errors.

pub(crate) mod accept;
pub(super) mod body;
pub(super) mod body_budget;
pub(super) mod caching;
pub(super) mod digest;
pub(crate) mod endpoint;
pub(super) mod last_modified;
pub(crate) mod path;
pub(crate) mod problem;
pub(super) mod request_headers;
pub(crate) mod response;
pub(super) mod templates;
pub(super) mod values;
