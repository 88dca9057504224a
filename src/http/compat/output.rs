//! The JSON responses of the compatibility routes. Those that can be large are streamed.

use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response, to_json};
use axum::body::Body;
use bytes::Bytes;
use dunlin_api::{CompatResponse, CompatValue, text_or_base64};
use dunlin_model::base::Key;
use dunlin_model::causal::Content;
use dunlin_service::kv::{ListItem, Listing, ServiceError, stored_header};
use dunlin_service::large::{LargeValues, ValueReader};
use futures_util::stream::{self, Stream, StreamExt};
use hyper::StatusCode;
use percent_encoding::{CONTROLS, percent_encode};
use serde_json::json;
use std::io;

/// The number of keys that the listing of all pairs reads at a time.
const PAGE_KEYS: usize = 256;

/// The JSON type of a returned value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    String,
    Array,
}

pub(super) fn key_body(key: &Key) -> CompatResponse {
    let (key, key_b64) = text_or_base64(key.as_bytes());
    CompatResponse { key, key_b64, ..CompatResponse::default() }
}

pub(super) fn value_body(key: &Key, content: &Content, shape: Shape) -> CompatResponse {
    let shaped =
        |text: String| if shape == Shape::Array { CompatValue::Parts(vec![text]) } else { CompatValue::Whole(text) };
    let (value, value_b64) = text_or_base64(&content.value);
    CompatResponse {
        value: value.map(shaped),
        value_b64: value_b64.map(shaped),
        content_encoding: encoding_of(content),
        ..key_body(key)
    }
}

fn encoding_of(content: &Content) -> Option<String> {
    stored_header(content, "content-encoding").map(str::to_owned)
}

pub(super) fn respond(body: &CompatResponse) -> Response {
    json_response(to_json(body))
}

pub(super) fn json_response(body: impl Into<Body>) -> Response {
    let mut response = response::with_body(StatusCode::OK, "application/json", body);
    response::set_untrusted(&mut response);
    response::set_revalidate(&mut response);
    response
}

/// Streams `middle` between two constant parts. An error breaks the connection, so the client never gets valid JSON.
fn streamed(
    start: Vec<u8>,
    middle: impl Stream<Item = io::Result<Vec<u8>>> + Send + 'static,
    end: &'static str,
) -> Response {
    let chunks = stream::iter([Ok(start)]).chain(middle).chain(stream::iter([Ok(end.into())]));
    json_response(Body::from_stream(chunks.map(|chunk| chunk.map(Bytes::from))))
}

/// Streams a value that is stored in chunks as text. If it is not text, returns only its `size`.
pub(super) async fn large_value(
    key: &Key,
    values: &LargeValues,
    content: &Content,
    shape: Shape,
) -> Result<Response, Problem> {
    let mut start = CompatResponse { content_encoding: encoding_of(content), ..key_body(key) };
    // The form of the response cannot change once it has started, so the value is read twice.
    if !is_text(values.read(content, 0..content.size()).await?).await? {
        start.size = Some(content.size());
        start.truncated = Some(true);
        return Ok(respond(&start));
    }
    let reader = values.read(content, 0..content.size()).await?;
    let (open, separator, end) = if shape == Shape::Array { ("[\"", "\",\"", "\"]}") } else { ("\"", "", "\"}") };
    let mut start = to_json(&start);
    start.pop();
    start.extend(format!(",\"value\":{open}").into_bytes());
    let rest = stream::try_unfold((reader, Vec::new(), ""), move |(mut reader, mut pending, before)| async move {
        match reader.next().await.transpose().map_err(io::Error::other)? {
            Some(bytes) => {
                let text = format!("{before}{}", escape(&take_text(&mut pending, &bytes)?));
                Ok(Some((text.into_bytes(), (reader, pending, separator))))
            }
            None => Ok(None),
        }
    });
    Ok(streamed(start, rest, end))
}

async fn is_text(mut reader: ValueReader) -> Result<bool, Problem> {
    let mut pending = Vec::new();
    while let Some(bytes) = reader.next().await.transpose()? {
        if take_text(&mut pending, &bytes).is_err() {
            return Ok(false);
        }
    }
    Ok(pending.is_empty())
}

/// Returns the contents of the JSON string for `text`.
fn escape(text: &str) -> String {
    let quoted = json!(text).to_string();
    quoted.get(1..quoted.len() - 1).unwrap_or_default().to_owned()
}

/// Appends `bytes` to `pending`, and removes and returns its complete characters.
fn take_text(pending: &mut Vec<u8>, bytes: &[u8]) -> io::Result<String> {
    pending.extend_from_slice(bytes);
    let complete = match std::str::from_utf8(pending) {
        Ok(text) => text.len(),
        Err(error) if error.error_len().is_none() => error.valid_up_to(),
        Err(error) => return Err(io::Error::other(error)),
    };
    let incomplete = pending.split_off(complete);
    String::from_utf8(std::mem::replace(pending, incomplete)).map_err(io::Error::other)
}

/// Returns one JSON object with all keys of `listing` and their newest values.
pub(super) async fn all_pairs(mut listing: Listing) -> Result<Response, Problem> {
    // A failure of the first page still gets its status code.
    let first = listing.next_page(PAGE_KEYS).await?;
    let mut separator = "";
    let mut members = move |items: Vec<ListItem>| {
        let members = items.iter().map(|item| format!("{}{}", std::mem::replace(&mut separator, ","), member(item)));
        members.collect::<String>().into_bytes()
    };
    let start = [b"{".to_vec(), members(first.items)].concat();
    let pages = stream::try_unfold(first.next.map(|_| listing), |listing| async move {
        let Some(mut listing) = listing else { return Ok(None) };
        let page = listing.next_page_with_retries(PAGE_KEYS).await?;
        Ok::<_, ServiceError>(Some((page.items, page.next.map(|_| listing))))
    });
    Ok(streamed(start, pages.map(move |items| items.map(&mut members).map_err(io::Error::other)), "}"))
}

/// Formats a key and its value as a member of a JSON object.
fn member(item: &ListItem) -> String {
    let key = item.key.as_bytes();
    let name = text_or_base64(key).0.unwrap_or_else(|| percent_encode(key, CONTROLS).to_string());
    let newest = item.values.as_ref().and_then(|values| values.siblings.first());
    let content_encoding = newest.and_then(|newest| encoding_of(&newest.content));
    let newest = newest.filter(|newest| !newest.content.is_chunked());
    let value = match newest.map(|newest| text_or_base64(&newest.content.value)) {
        Some((Some(text), _)) if content_encoding.is_none() => json!(text),
        Some((text, base64)) => json!(CompatResponse {
            value: text.map(CompatValue::Whole),
            value_b64: base64.map(CompatValue::Whole),
            content_encoding,
            ..CompatResponse::default()
        }),
        None => json!(CompatResponse {
            size: Some(item.size),
            truncated: Some(true),
            content_encoding,
            ..CompatResponse::default()
        }),
    };
    format!("{}:{value}", json!(name))
}
