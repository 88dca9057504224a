//! The response for one key, before it is encoded as an HTTP response or as a batch result.

use crate::protocol::last_modified;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::protocol::templates::HeaderTemplates;
use crate::protocol::values::{headers_of, inline_value, metadata_of};
use axum::body::Body;
use axum::response::IntoResponse;
use dunlin_api::header::{ACKS, CONDITION, CONTEXT, EXPIRES_AT, HINTED, META_PREFIX, REVISION, SIBLINGS};
use dunlin_api::{BatchResult, Consistency, Timestamp};
use dunlin_model::causal::Content;
use dunlin_service::kv::{Acks, DEFAULT_CONTENT_TYPE, ServiceError, WriteResponse, stored_headers, user_metadata};
use hyper::StatusCode;
use hyper::header::{ETAG, HeaderName, HeaderValue, LAST_MODIFIED};
use std::sync::Arc;

/// The status, payload and header values of a response for one key.
#[derive(Debug, Default)]
pub(super) struct KeyResponse {
    pub(super) status: StatusCode,
    pub(super) payload: Payload,
    pub(super) token: Option<ResponseToken>,
    pub(super) revision: Option<u64>,
    pub(super) acks: Option<Acks>,
    pub(super) modified: Option<Timestamp>,
    pub(super) expires_at: Option<Timestamp>,
    pub(super) sibling_count: Option<usize>,
    pub(super) condition: Option<Consistency>,
}

#[derive(Debug, Default)]
pub(super) enum Payload {
    #[default]
    Empty,
    /// One stored value with its content type and metadata. The body of a chunked value is added later.
    Value(Arc<Content>),
    /// A generated key, or several values in the format that the `Accept` header selected. Does not occur in a batch.
    Encoded {
        content_type: String,
        body: Vec<u8>,
    },
    /// The sum of a counter after an increment. Occurs only in a batch.
    Sum(String),
    Problem(Problem),
}

#[derive(Debug)]
pub(super) enum ResponseToken {
    /// Sent as both `Dunlin-Context` and `ETag`.
    Context(String),
    /// Sent as `ETag` only, with a 412.
    EtagOnly(String),
}

/// Returns the content type with which a stored value is served.
pub(super) fn content_type_of(content: &Content) -> &str {
    if content.content_type.is_empty() { DEFAULT_CONTENT_TYPE } else { &content.content_type }
}

/// Returns the value of `Dunlin-Condition`: the guarantee with which the condition of a write was checked.
fn condition_name(consistency: Consistency) -> &'static str {
    match consistency {
        // Checked against a quorum read. Two concurrent writes can both pass, and then become siblings.
        Consistency::Eventual => "best-effort",
        // Checked atomically with the write of a strong key.
        Consistency::Strong => "linearizable",
    }
}

impl KeyResponse {
    pub(super) fn of_write(written: WriteResponse) -> KeyResponse {
        let WriteResponse { created, context, acks, written_at, expires_at, revision } = written;
        KeyResponse {
            status: if created { StatusCode::CREATED } else { StatusCode::NO_CONTENT },
            token: Some(ResponseToken::Context(context)),
            revision,
            acks: acks.counted(),
            modified: Some(Timestamp(written_at)),
            expires_at: expires_at.map(Timestamp),
            ..KeyResponse::default()
        }
    }

    /// Encodes a successful write, or the read of one value, from its template. Returns `None` for other responses.
    pub(super) fn encode_with(&self, templates: &HeaderTemplates) -> Option<Response> {
        let Some(token @ ResponseToken::Context(context)) = &self.token else { return None };
        let acks = acks_value(self.acks?)?;
        let modified = last_modified::value(self.modified?)?;
        let etag = HeaderValue::try_from(token.etag()).ok()?;
        let context = HeaderValue::from_str(context).ok()?;
        let mut response = match &self.payload {
            Payload::Empty => {
                response::with_headers(self.status, templates.write([etag, context, acks, modified]), Body::empty())
            }
            Payload::Value(content) => {
                let content_type = response::content_type_value(content_type_of(content));
                let headers = templates.read([etag, context, acks, modified, content_type]);
                let mut response = response::with_headers(self.status, headers, content.value.clone().into());
                if !content.metadata.is_empty() {
                    set_metadata(&mut response, content);
                    // The handler decides whether a stored `Cache-Control` applies.
                    response::set_revalidate(&mut response);
                }
                response
            }
            Payload::Encoded { .. } | Payload::Sum(_) | Payload::Problem(_) => return None,
        };
        self.set_optional_headers(&mut response);
        Some(response)
    }

    fn set_optional_headers(&self, response: &mut Response) {
        if let Some(revision) = self.revision {
            response::set(response, REVISION, revision);
        }
        if let Some(acks) = self.acks
            && acks.hinted > 0
        {
            response::set(response, HINTED, acks.hinted);
        }
        if let Some(expires_at) = self.expires_at {
            response::set(response, EXPIRES_AT, expires_at.to_string());
        }
        if let Some(count) = self.sibling_count {
            response::set(response, SIBLINGS, count);
        }
        if let Some(consistency) = self.condition {
            response::set(response, CONDITION, HeaderValue::from_static(condition_name(consistency)));
        }
    }

    /// Encodes the response as a batch result without the key.
    pub(super) fn into_batch_result(self) -> BatchResult {
        let mut result = BatchResult {
            status: self.status.as_u16(),
            etag: self.token.as_ref().filter(|_| self.status.as_u16() >= 400).map(ResponseToken::etag),
            revision: self.revision,
            acks: self.acks.map(|acks| acks.to_string()),
            hinted: self.acks.filter(|acks| acks.hinted > 0).map(|acks| acks.hinted.to_string()),
            modified: self.modified,
            expires_at: self.expires_at,
            siblings: self.sibling_count,
            condition: self.condition.map(|consistency| condition_name(consistency).into()),
            ..BatchResult::default()
        };
        if let Some(ResponseToken::Context(context)) = self.token {
            result.context = Some(context);
        }
        match self.payload {
            Payload::Value(content) => {
                (result.value, result.value_b64) = inline_value(&content);
                if content.is_chunked() {
                    result.truncated = Some(true);
                    result.size = Some(content.size());
                }
                result.content_type = Some(content_type_of(&content).to_owned());
                result.metadata = metadata_of(&content);
                result.headers = headers_of(&content);
            }
            Payload::Sum(sum) => result.value = Some(sum),
            Payload::Problem(Problem { details, .. }) => result.problem = Some(details),
            Payload::Empty | Payload::Encoded { .. } => {}
        }
        result
    }
}

impl ResponseToken {
    fn etag(&self) -> String {
        let (ResponseToken::Context(token) | ResponseToken::EtagOnly(token)) = self;
        let mut etag = String::with_capacity(token.len() + 2);
        etag.push('"');
        etag.push_str(token);
        etag.push('"');
        etag
    }
}

impl From<Problem> for KeyResponse {
    fn from(problem: Problem) -> KeyResponse {
        KeyResponse { status: problem.status(), payload: Payload::Problem(problem), ..KeyResponse::default() }
    }
}

impl From<ServiceError> for KeyResponse {
    fn from(error: ServiceError) -> KeyResponse {
        let token = match &error {
            ServiceError::PreconditionFailed { etag } => Some(ResponseToken::EtagOnly(etag.clone())),
            ServiceError::Failed { context, .. } => context.clone().map(ResponseToken::Context),
            _ => None,
        };
        KeyResponse { token, ..Problem::from(error).into() }
    }
}

impl IntoResponse for KeyResponse {
    fn into_response(mut self) -> Response {
        let mut response = match std::mem::take(&mut self.payload) {
            Payload::Empty => response::empty(self.status),
            Payload::Value(content) => value_response(self.status, &content),
            Payload::Encoded { content_type, body } => response::with_body(self.status, &content_type, body),
            Payload::Sum(sum) => response::with_body(self.status, "text/plain", sum),
            Payload::Problem(problem) => problem.into_response(),
        };
        if let Some(token) = self.token.take() {
            response::set(&mut response, ETAG, token.etag());
            if let ResponseToken::Context(context) = token {
                response::set(&mut response, CONTEXT, context);
            }
        }
        if let Some(acks) = self.acks.and_then(acks_value) {
            response::set(&mut response, ACKS, acks);
        }
        if let Some(modified) = self.modified.and_then(last_modified::value) {
            response::set(&mut response, LAST_MODIFIED, modified);
        }
        self.set_optional_headers(&mut response);
        response
    }
}

fn value_response(status: StatusCode, content: &Content) -> Response {
    let mut response = response::with_body(status, content_type_of(content), content.value.clone());
    set_metadata(&mut response, content);
    response
}

fn set_metadata(response: &mut Response, content: &Content) {
    for (name, value) in stored_headers(content) {
        if let Ok(name) = HeaderName::try_from(name) {
            response::set(response, name, value);
        }
    }
    for (name, value) in user_metadata(content) {
        if let Ok(name) = HeaderName::try_from(format!("{META_PREFIX}{name}")) {
            response::set(response, name, value);
        }
    }
}

fn acks_value(acks: Acks) -> Option<HeaderValue> {
    match (acks.count, acks.replicas) {
        // The default configuration nearly always yields this value. The constant saves formatting and two allocations.
        (2, 3) => Some(const { HeaderValue::from_static("2/3") }),
        _ => HeaderValue::try_from(acks.to_string()).ok(),
    }
}
