//! Sends a large value, or a range or digest of any value.

use super::range::{Selected, select};
use crate::protocol::digest;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::state::HttpState;
use axum::body::Body;
use axum::response::IntoResponse;
use dunlin_api::Code;
use dunlin_model::causal::Content;
use dunlin_service::kv::ReadResponse;
use futures_util::stream;
use hyper::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, IF_RANGE, RANGE};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};

/// Gives `response`, which is a 200 with the headers of `content`, the bytes that the request selects.
///
/// If a later chunk cannot be read, the connection is reset before `Content-Length` bytes have been sent.
pub(crate) async fn send(
    state: &HttpState,
    head: &Parts,
    read: &ReadResponse<'_>,
    content: &Content,
    mut response: Response,
) -> Result<Response, Problem> {
    let size = content.size();
    let applies = head.method == Method::GET && is_unchanged(state, head, read);
    let header = if applies { head.headers.get(RANGE).and_then(|header| header.to_str().ok()) } else { None };
    let range = match header.map_or(Selected::Whole, |header| select(header, size)) {
        Selected::Whole => 0..size,
        Selected::Partial(range) => {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            response::set(&mut response, CONTENT_RANGE, format!("bytes {}-{}/{size}", range.start, range.end - 1));
            range
        }
        Selected::Unsatisfiable => {
            let problem = Problem::new(Code::RangeNotSatisfiable, format!("the value has {size} bytes"));
            let mut response = problem.not_retryable().into_response();
            response::set(&mut response, CONTENT_RANGE, format!("bytes */{size}"));
            return Ok(response);
        }
    };
    response::set(&mut response, ACCEPT_RANGES, "bytes");
    response::set(&mut response, CONTENT_LENGTH, range.end - range.start);
    if let Some(value) = content.inline_value() {
        let sent = if head.method == Method::GET { range.start as usize..range.end as usize } else { 0..0 };
        digest::set_wanted(&mut response, &head.headers, value, value.get(sent).unwrap_or_default());
    }
    if head.method == Method::GET {
        let reader = state.large.read(content, range).await?;
        let pieces = stream::unfold(reader, |mut reader| async move { Some((reader.next().await?, reader)) });
        *response.body_mut() = Body::from_stream(pieces);
    }
    Ok(response)
}

/// Evaluates `If-Range` (RFC 9110, section 13.1.5). A weak tag never matches. Nor does a date, which two values
/// can share, so that the client would join parts of both.
fn is_unchanged(state: &HttpState, head: &Parts, read: &ReadResponse<'_>) -> bool {
    let Some(validator) = head.headers.get(IF_RANGE) else { return true };
    match validator.to_str().ok().and_then(|text| text.strip_prefix('"')?.strip_suffix('"')) {
        Some(tag) => state.service.is_current(read, tag),
        None => false,
    }
}
