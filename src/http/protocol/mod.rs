//! HTTP building blocks that the handlers share: request parsing, body buffering, responses and errors.

pub(super) mod accept;
pub(super) mod body;
pub(super) mod body_budget;
pub(super) mod conditions;
pub(super) mod endpoint;
pub(super) mod path;
pub(super) mod problem;
pub(super) mod response;
pub(super) mod values;
