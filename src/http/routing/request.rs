//! The extractor that gives a handler its authorized request.

use crate::protocol::body::Received;
use crate::protocol::problem::Problem;
use crate::state::HttpState;
use axum::extract::FromRequestParts;
use dunlin_api::Code;
use dunlin_model::filter::{count_elements, without_byte_order_mark};
use dunlin_service::auth::{Caller, LoginOrigin};
use hyper::body::Incoming;
use hyper::http::request::Parts;
use std::sync::Arc;
use tokio::sync::Mutex;

/// Maximum number of array items and object members in a body. Parsing one can take fifty times its size in memory.
const MAX_JSON_ELEMENTS: usize = 1 << 17;

/// A request body that the server keeps a reference to, so that it can drain the part that the handler did not read.
pub(crate) type SharedBody = Arc<Mutex<Incoming>>;

/// A request that has passed the access check.
///
/// Handlers must read the body with [`ApiRequest::read_body`], which enforces the size, time and memory limits. The body that
/// axum's own extractors see is empty.
#[derive(Debug, Clone)]
pub(crate) struct ApiRequest {
    /// The node's services and limits.
    pub state: Arc<HttpState>,
    /// The sender of the request.
    pub caller: Caller,
    pub(crate) origin: Arc<LoginOrigin>,
    /// The method, URI and headers.
    pub head: Arc<Parts>,
    pub(crate) body: SharedBody,
    /// The length of the fixed part of the path.
    pub(super) prefix_len: usize,
}

impl ApiRequest {
    /// Returns the part of the path from the `{name}` parameter to its end, still percent-encoded. axum's `Path` extractor is
    /// unsuitable because it requires UTF-8 and accepts malformed escapes.
    pub(crate) fn raw_path_parameter(&self) -> &str {
        self.head.uri.path().get(self.prefix_len..).unwrap_or_default()
    }

    /// Reads the whole JSON body, which must not exceed `max_bytes`. A byte-order mark is removed.
    pub(crate) async fn read_body(&self, max_bytes: usize) -> Result<Received, Problem> {
        let body = self.read_trusted_body(max_bytes).await?;
        if body.value.len() > MAX_JSON_ELEMENTS && count_elements(&body.value) > MAX_JSON_ELEMENTS {
            let detail = format!("a JSON body may have at most {MAX_JSON_ELEMENTS} elements");
            return Err(Problem::new(Code::RequestMalformed, detail).limit(MAX_JSON_ELEMENTS));
        }
        Ok(body)
    }

    /// Like [`Self::read_body`], without a limit on the number of JSON elements. Only for the requests of admins.
    pub(crate) async fn read_trusted_body(&self, max_bytes: usize) -> Result<Received, Problem> {
        let mut body = self.state.read_body(&self.head.headers, &mut *self.body.lock().await, max_bytes).await?;
        body.value = body.value.slice_ref(without_byte_order_mark(&body.value));
        Ok(body)
    }
}

impl<S: Sync> FromRequestParts<S> for ApiRequest {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<ApiRequest, Problem> {
        parts
            .extensions
            .remove()
            .ok_or_else(|| Problem::new(Code::Forbidden, "the request has not passed the access check"))
    }
}
