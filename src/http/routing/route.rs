//! The description of one route.

use crate::api::Code;
use crate::runtime::http::protocol::endpoint::Endpoint;
use axum::routing::MethodRouter;
use bytes::Bytes;
use utoipa::openapi::{HttpMethod, RefOr, Schema, path::Operation};
use utoipa_axum::router::UtoipaMethodRouter;

/// The errors of a route that has a key in its path.
pub(crate) const KEY_ERRORS: &[Code] = &[Code::KeyEmpty, Code::KeyEncoding, Code::KeyTooLong];

/// The errors of a route that reads a request body.
pub(crate) const BODY_ERRORS: &[Code] =
    &[Code::LengthRequired, Code::ValueTooLarge, Code::RequestTimeout, Code::RequestMalformed, Code::Overloaded];

/// The serialized OpenAPI document. It is the state of the router, so that a handler can serve it.
#[derive(Debug, Clone)]
pub(crate) struct OpenApiDocument(pub(crate) Bytes);

/// One method on one path. A GET route also serves HEAD.
pub(crate) struct Route {
    /// The OpenAPI path template. A trailing `{name}` matches the rest of the raw path, which may be empty, unless
    /// a route continues after that parameter. It then matches one segment.
    pub(super) path: String,
    pub(super) method: &'static str,
    pub(super) endpoint: Endpoint,
    pub(super) handler: Option<MethodRouter<OpenApiDocument>>,
    pub(super) operation: Operation,
    pub(super) schemas: Vec<(String, RefOr<Schema>)>,
    pub(super) errors: Vec<Code>,
    pub(super) headers: &'static [ResponseHeader],
}

/// A response header, as described in the OpenAPI document.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResponseHeader {
    /// A trailing `*` stands for any suffix.
    pub(crate) name: &'static str,
    /// The statuses that can carry the header. Empty means all statuses.
    pub(crate) statuses: &'static [u16],
    pub(crate) description: &'static str,
}

impl Route {
    /// Creates a route from `utoipa_axum::routes!(handler)`.
    ///
    /// # Panics
    ///
    /// Panics if the handler's method is not GET, PUT, POST or DELETE.
    pub(crate) fn new(endpoint: Endpoint, (schemas, paths, handler): UtoipaMethodRouter<OpenApiDocument>) -> Route {
        let operations = paths.paths.into_iter().flat_map(|(path, item)| {
            [("GET", item.get), ("PUT", item.put), ("POST", item.post), ("DELETE", item.delete)]
                .map(|(method, operation)| Some((path.clone(), method, operation?)))
        });
        let (path, method, operation) = operations.flatten().next().expect("a handler has a supported method");
        Route { path, method, endpoint, handler: Some(handler), operation, schemas, errors: Vec::new(), headers: &[] }
    }

    /// Creates a route that is documented but bypasses the router. `P` is the `impl_for` type of its `#[utoipa::path]`.
    pub(crate) fn unrouted<P: utoipa::Path>(endpoint: Endpoint) -> Route {
        let mut paths = utoipa::openapi::Paths::new();
        let methods: Vec<HttpMethod> = P::methods();
        paths.add_path_operation(P::path(), methods, P::operation());
        Route { handler: None, ..Route::new(endpoint, (Vec::new(), paths, MethodRouter::new())) }
    }

    /// Documents error codes, in addition to those that every route can return.
    pub(crate) fn errors(mut self, groups: &[&[Code]]) -> Route {
        self.errors.extend(groups.concat());
        self
    }

    /// Documents response headers, in addition to those that every route can return.
    pub(crate) fn headers(self, headers: &'static [ResponseHeader]) -> Route {
        Route { headers, ..self }
    }

    /// Returns the methods that the route serves.
    pub(super) fn methods(&self) -> impl Iterator<Item = &'static str> + use<> {
        std::iter::once(self.method).chain((self.method == "GET").then_some("HEAD"))
    }
}
