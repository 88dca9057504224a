//! Builds the axum router and the OpenAPI document from the same list of routes, so that they cannot diverge.
//!
//! A handler declares its method, path, body and success responses with `#[utoipa::path]`. Its [`Route`] adds the access rule,
//! the parameters, the error codes and the response headers.

mod openapi;
mod request;
mod route;
mod router;

pub(super) use request::{ApiRequest, SharedBody};
pub(super) use route::{BODY_ERRORS, KEY_ERRORS, OpenApiDocument, ResponseHeader, Route};
pub(super) use router::{Api, Routed};
