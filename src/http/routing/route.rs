//! The description of one route.

use crate::protocol::endpoint::Endpoint;
use axum::routing::MethodRouter;
use dunlin_api::{Code, Role};
use utoipa::openapi::{HttpMethod, RefOr, Schema, path::Operation};
use utoipa_axum::router::UtoipaMethodRouter;

/// The errors of a route that has a key in its path.
pub(crate) const KEY_ERRORS: &[Code] = &[Code::KeyEmpty, Code::KeyEncoding, Code::KeyTooLong];

/// The errors of a route that reads a request body.
pub(crate) const BODY_ERRORS: &[Code] =
    &[Code::LengthRequired, Code::ValueTooLarge, Code::RequestTimeout, Code::RequestMalformed];

/// One method on one path. A GET route also serves HEAD.
pub struct Route {
    /// The OpenAPI path template. A trailing `{name}` matches the rest of the raw path, which may be empty, unless
    /// a route continues after that parameter. It then matches one segment.
    pub path: String,
    pub(crate) method: &'static str,
    /// The access rule and the parameters.
    pub endpoint: Endpoint,
    pub(super) handler: Option<MethodRouter>,
    /// The OpenAPI operation that the handler declares.
    pub operation: Operation,
    /// The schemas that `operation` refers to.
    pub schemas: Vec<(String, RefOr<Schema>)>,
    /// The error codes, besides those of every route.
    pub errors: Vec<Code>,
    /// The response headers, besides those of every route.
    pub headers: Vec<ResponseHeader>,
    undeclared_type: Option<&'static str>,
}

/// A response header, as described in the OpenAPI document.
#[derive(Debug, Clone, Copy)]
pub struct ResponseHeader {
    /// A trailing `*` stands for any suffix.
    pub name: &'static str,
    /// The statuses that can carry the header. Empty means all statuses.
    pub statuses: &'static [u16],
    /// The description in the OpenAPI document.
    pub description: &'static str,
}

impl Route {
    /// Creates a route from `utoipa_axum::routes!(handler)`.
    ///
    /// # Panics
    ///
    /// Panics if the handler's method is not GET, PUT, POST, PATCH or DELETE.
    pub fn new(endpoint: Endpoint, (schemas, paths, handler): UtoipaMethodRouter) -> Route {
        let operations = paths.paths.into_iter().flat_map(|(path, item)| {
            [("GET", item.get), ("PUT", item.put), ("POST", item.post), ("PATCH", item.patch), ("DELETE", item.delete)]
                .map(|(method, operation)| Some((path.clone(), method, operation?)))
        });
        let (path, method, operation) = operations.flatten().next().expect("a handler has a supported method");
        Route {
            path,
            method,
            endpoint,
            handler: Some(handler),
            operation,
            schemas,
            errors: Vec::new(),
            headers: Vec::new(),
            undeclared_type: None,
        }
    }

    /// Creates a route that is documented but bypasses the router. `P` is the `impl_for` type of its `#[utoipa::path]`.
    pub(crate) fn unrouted<P: utoipa::Path>(endpoint: Endpoint) -> Route {
        let mut paths = utoipa::openapi::Paths::new();
        let methods: Vec<HttpMethod> = P::methods();
        paths.add_path_operation(P::path(), methods, P::operation());
        Route { handler: None, ..Route::new(endpoint, (Vec::new(), paths, MethodRouter::new())) }
    }

    /// Documents error codes, in addition to those that every route can return.
    pub fn errors(mut self, groups: &[&[Code]]) -> Route {
        self.errors.extend(groups.concat());
        self
    }

    /// Documents response headers, in addition to those that every route can return.
    pub fn headers(mut self, headers: &[ResponseHeader]) -> Route {
        self.headers.extend_from_slice(headers);
        self
    }

    /// Adds a media type of successful responses that the OpenAPI operation does not declare.
    pub(crate) fn also_returns(self, media_type: &'static str) -> Route {
        Route { undeclared_type: Some(media_type), ..self }
    }

    /// Returns the media types of the successful responses, of which `Accept` must allow one. Health checks and pages
    /// have none, because probes and browsers send headers that their users cannot choose.
    pub fn negotiated_types(&self) -> Vec<String> {
        let mut types = Vec::new();
        for (status, response) in &self.operation.responses.responses {
            if let RefOr::T(response) = response
                && status.starts_with('2')
                && self.endpoint.role != Role::Public
            {
                types.extend(response.content.keys().cloned());
            }
        }
        types.extend(self.undeclared_type.map(str::to_owned));
        types
    }

    /// Returns the methods that the route serves.
    pub fn methods(&self) -> impl Iterator<Item = &'static str> + use<> {
        std::iter::once(self.method).chain((self.method == "GET").then_some("HEAD"))
    }
}
