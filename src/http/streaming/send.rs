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
use hyper::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, IF_MATCH, IF_RANGE, IF_UNMODIFIED_SINCE, RANGE};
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
    if header.is_some() {
        check_same_bytes(state, head, read)?;
    }
    let range = match header.map_or(Selected::Whole, |header| select(header, size)) {
        Selected::Whole => 0..size,
        Selected::Partial(range) => {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            response::set(&mut response, CONTENT_RANGE, format!("bytes {}-{}/{size}", range.start, range.end - 1));
            range
        }
        Selected::Unsatisfiable => {
            let problem = Problem::new(Code::RangeNotSatisfiable, format!("the value has {size} bytes"));
            let mut response = problem.into_response();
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

/// Returns false if a date or `If-Range` leaves open that the client would join parts of two values (RFC 9110, section
/// 13.1.5). Two values can share a date, and an expiry can change the value but not its tag.
fn is_unchanged(state: &HttpState, head: &Parts, read: &ReadResponse<'_>) -> bool {
    match head.headers.get(IF_RANGE) {
        Some(tag) => is_strong_match(state, read, tag.to_str().unwrap_or_default()) && !read.view.hides_expired,
        None => head.headers.contains_key(IF_MATCH) || !head.headers.contains_key(IF_UNMODIFIED_SINCE),
    }
}

/// Fails if `If-Match` has only the tags of other bytes, such as those that a proxy has compressed.
fn check_same_bytes(state: &HttpState, head: &Parts, read: &ReadResponse<'_>) -> Result<(), Problem> {
    let lines = head.headers.get_all(IF_MATCH).into_iter().filter_map(|line| line.to_str().ok());
    let mut tags = lines.flat_map(|line| line.split(',')).map(str::trim);
    if head.headers.contains_key(IF_MATCH) && !tags.any(|tag| tag == "*" || is_strong_match(state, read, tag)) {
        let detail =
            "with Range, If-Match needs the unchanged ETag of the value, not that of a compressed or other form";
        return Err(Problem::new(Code::PreconditionFailed, detail));
    }
    Ok(())
}

fn is_strong_match(state: &HttpState, read: &ReadResponse<'_>, tag: &str) -> bool {
    let token = tag.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    token.is_some_and(|token| state.service.is_current(read, token))
}
