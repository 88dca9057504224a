//! The extractor that gives a handler its admitted request.

use crate::protocol::body::Received;
use crate::protocol::problem::Problem;
use crate::state::HttpState;
use axum::extract::FromRequestParts;
use dunlin_api::Code;
use dunlin_runtime::auth::Caller;
use hyper::body::Incoming;
use hyper::http::request::Parts;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::Mutex;

/// A request body that the server keeps a reference to, so that it can drain the part that the handler did not read.
pub(crate) type SharedBody = Arc<Mutex<Incoming>>;

/// A request that has passed admission.
///
/// Handlers must read the body with [`ApiRequest::read_body`], which enforces the size, time and memory limits. The body that
/// axum's own extractors see is empty.
#[derive(Debug, Clone)]
pub struct ApiRequest {
    /// The node's services and limits.
    pub state: Arc<HttpState>,
    /// The sender of the request.
    pub caller: Caller,
    /// The client's IP address.
    pub(crate) address: Option<IpAddr>,
    /// The method, URI and headers.
    pub head: Arc<Parts>,
    pub(crate) body: SharedBody,
    /// The length of the fixed part of the path.
    pub(super) prefix_len: usize,
}

impl ApiRequest {
    /// Returns the part of the path from the `{name}` parameter to its end, still percent-encoded. axum's `Path` extractor is
    /// unsuitable because it requires UTF-8 and accepts malformed escapes.
    pub fn raw_path_parameter(&self) -> &str {
        self.head.uri.path().get(self.prefix_len..).unwrap_or_default()
    }

    /// Reads the whole body, which must not exceed `max_bytes`.
    pub async fn read_body(&self, max_bytes: usize) -> Result<Received<'_>, Problem> {
        self.state.read_body(&self.head.headers, &mut *self.body.lock().await, max_bytes).await
    }
}

impl<S: Sync> FromRequestParts<S> for ApiRequest {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<ApiRequest, Problem> {
        parts.extensions.remove().ok_or_else(|| Problem::new(Code::Forbidden, "the request has not passed admission"))
    }
}
