//! Builds the axum router from a list of routes. The OpenAPI document is built from the same list, so they cannot diverge.
//!
//! A handler declares its method, path, body and success responses with `#[utoipa::path]`. Its [`Route`] adds the access rule,
//! the parameters, the error codes and the response headers.

mod request;
mod route;
mod router;

pub(crate) use request::ApiRequest;
pub(super) use request::SharedBody;
pub(crate) use route::{BODY_ERRORS, KEY_ERRORS, ResponseHeader, Route};
pub use router::Api;
