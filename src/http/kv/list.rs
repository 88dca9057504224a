//! `GET /kv` and `POST /query`: one page of keys as JSON, or a stream of all keys as NDJSON.

use super::conditions::invalid_at;
use super::list_query::{ListQuery, encode_cursor};
use super::parameters::QUERY;
use super::query::KeyQuery;
use super::{explain, headers};
use crate::protocol::accept::{Accept, NDJSON};
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::protocol::values::item_of;
use crate::routing::ApiRequest;
use crate::state::HttpState;
use axum::body::Body;
use axum::response::IntoResponse;
use bytes::Bytes;
use dunlin_api::header::NEXT;
use dunlin_api::{Code, Count, Folder, Page, Query, text_or_base64};
use dunlin_model::base::Direction;
use dunlin_service::kv::{ListPage, Listing, ServiceError};
use futures_util::{Stream, stream};
use hyper::header::{CONTENT_LENGTH, HeaderValue};
use hyper::{Method, StatusCode};
use serde_json::json;
use std::sync::Arc;

/// Page size of a JSON listing without `limit`.
const DEFAULT_LIMIT: usize = 100;

/// Maximum size of the body of a query. It has room for a value of 1 MiB as base64.
const MAX_QUERY_BYTES: usize = 2 << 20;

/// Items per chunk of a stream.
const CHUNK_ITEMS: usize = 256;

/// NDJSON is not declared as a second content type. Client generators would then combine both types into one without
/// `items`, or would name NDJSON in `Accept` and fail to parse it.
const PAGE_DESCRIPTION: &str = "One page. With `Accept: application/x-ndjson`, the body instead has one `Item` per line, \
                                or an object with `prefix` or `skipped`, and streams all items unless `limit` is set.";

/// List keys in byte order
///
/// A page can be shorter than `limit`, or empty, without being the last: continue until `next` is absent.
#[utoipa::path(get, path = "/kv", tag = "kv", responses(
    (status = 200, description = PAGE_DESCRIPTION, body = Page),
))]
pub(super) async fn list_keys(request: ApiRequest) -> Result<Response, Problem> {
    if !matches!(request.head.headers.get(CONTENT_LENGTH).map(HeaderValue::as_bytes), None | Some(b"0"))
        && !matches!(request.read_body(MAX_QUERY_BYTES).await?.value.trim_ascii(), b"" | b"{}" | b"null")
    {
        return Err(Problem::new(Code::RequestMalformed, "a listing takes no body; send a query to POST /query"));
    }
    let query = ListQuery::parse(request.head.uri.query())?;
    respond(request, query).await
}

/// Find keys by their values
///
/// A listing of the keys of which a value that GET shows satisfies all conditions. Without an index the replicas scan the
/// values, and a page that reaches the timeout may be empty: continue until `next` is absent.
#[utoipa::path(
    post, path = "/query", tag = "kv",
    request_body(content = Query, example = json!({
        "prefix": "user/", "where": [{"field": "/city", "eq": "Oslo"}, {"field": "/age", "ge": 18}], "values": true
    })),
    responses((status = 200, description = PAGE_DESCRIPTION, body = Page)),
)]
pub(super) async fn query_keys(request: ApiRequest) -> Result<Response, Problem> {
    let options = KeyQuery::parse(&QUERY, request.head.uri.query())?.options;
    let body = request.read_body(MAX_QUERY_BYTES).await?;
    let query = ListQuery::from_json(&body.value, options)?;
    // The body counts toward the memory limit for bodies until the first page is built.
    respond(request.clone(), query).await
}

async fn respond(request: ApiRequest, mut query: ListQuery) -> Result<Response, Problem> {
    let service = &request.state.service;
    query.request.options = headers::in_transaction(query.request.options, &request.head.headers)?;
    let listing = service.list(&request.caller, &query.request)?;
    let trace = listing.trace();
    let mut response = first_page(&request, query, listing).await.into_response();
    explain::set(&mut response, trace.explanation(service.core()), service);
    Ok(response)
}

async fn first_page(request: &ApiRequest, query: ListQuery, mut listing: Listing) -> Result<Response, Problem> {
    let ApiRequest { state, head, .. } = request;
    let accept = Accept::parse(&head.headers);
    let is_ndjson = accept.prefers(NDJSON, "application/json") || !accept.allows("application/json");
    let ListQuery { request, limit, is_count, allows_skipped, field_paths } = query;
    let is_query = request.filter.is_some() || head.method == Method::POST;
    let plan = is_query.then(|| listing.plan().name());
    let cursor = |next: Option<&[u8]>| next.map(|next| encode_cursor(next, &request));
    let problem = |error| match error {
        ServiceError::InvalidPattern(error) => {
            invalid_at(field_paths.get(error.condition).map_or("where", String::as_str), error)
        }
        error => Problem::from(error),
    };
    let checked = move |page: ListPage| match page.skipped {
        1.. if !allows_skipped => Err(ServiceError::ValuesSkipped(page.skipped)),
        _ => Ok(page),
    };
    let mut response = if is_count {
        let (count, last) = listing.count(limit.unwrap_or(usize::MAX)).await.map_err(problem)?;
        let last = checked(last)?;
        let count = Count {
            count: count as u64,
            next: cursor(last.next.as_deref()),
            plan: plan.map(Into::into),
            skipped: skipped(&last),
        };
        response::json(StatusCode::OK, &count)
    } else if is_ndjson {
        let first = listing.next_page(limit.unwrap_or(CHUNK_ITEMS)).await.and_then(checked).map_err(problem)?;
        let next = cursor(first.next.as_deref());
        if next.is_some() && limit.is_none() && head.method != Method::HEAD {
            let chunks = chunks(Arc::clone(state), listing, first, request.direction, checked);
            response::with_body(StatusCode::OK, NDJSON, Body::from_stream(chunks))
        } else {
            let mut response = response::with_body(StatusCode::OK, NDJSON, lines(first, request.direction, state));
            if let Some(next) = next {
                response::set(&mut response, NEXT, next);
            }
            response
        }
    } else {
        let page = listing.next_page(limit.unwrap_or(DEFAULT_LIMIT)).await.and_then(checked).map_err(problem)?;
        let mut page =
            Page { next: cursor(page.next.as_deref()), plan: plan.map(Into::into), ..json_page(page, state) };
        if !request.delimiter.is_empty() {
            page.prefixes.get_or_insert_default();
        }
        response::json(StatusCode::OK, &page)
    };
    if let Some(plan) = plan {
        state.service.metrics().count_query(plan);
    }
    response::set_untrusted(&mut response);
    response::set_revalidate(&mut response);
    Ok(response)
}

fn skipped(page: &ListPage) -> Option<usize> {
    (page.skipped > 0).then_some(page.skipped)
}

/// Converts the items and the folders.
fn json_page(page: ListPage, state: &HttpState) -> Page {
    let status = state.service.core().status();
    let skipped = skipped(&page);
    let items = page.items.into_iter().map(|item| item_of(item, &status.actors)).collect();
    let mut json = Page { items, skipped, ..Page::default() };
    for folder in page.folders {
        match text_or_base64(&folder) {
            (Some(text), _) => json.prefixes.get_or_insert_default().push(text),
            (None, base64) => json.prefixes_b64.get_or_insert_default().extend(base64),
        }
    }
    json
}

/// Returns one line for each item and folder, in the order of the listing, and one for the skipped keys.
fn lines(page: ListPage, direction: Direction, state: &HttpState) -> Bytes {
    let status = state.service.core().status();
    let mut lines = Vec::new();
    let mut skipped = skipped(&page);
    let mut items = page.items.into_iter().peekable();
    let mut folders = page.folders.into_iter().peekable();
    loop {
        let is_next =
            |folder: &Bytes| items.peek().is_none_or(|item| direction.compare(&**folder, item.key.as_bytes()).is_lt());
        if let Some(folder) = folders.next_if(is_next) {
            let (prefix, prefix_b64) = text_or_base64(&folder);
            lines.extend(response::to_json(&Folder { prefix, prefix_b64 }));
        } else if let Some(item) = items.next() {
            lines.extend(response::to_json(&item_of(item, &status.actors)));
        } else if let Some(skipped) = skipped.take() {
            lines.extend(response::to_json(&json!({"skipped": skipped})));
        } else {
            return lines.into();
        }
        lines.push(b'\n');
    }
}

/// The next step of a streamed listing.
enum Step {
    Send(ListPage),
    Fetch,
    Abort(ServiceError),
    End,
}

/// Returns the pages as chunks of NDJSON. A page is built only when the connection can take it, so a stalled client
/// holds one chunk and no listing permit.
fn chunks(
    state: Arc<HttpState>,
    listing: Listing,
    first: ListPage,
    direction: Direction,
    checked: impl Fn(ListPage) -> Result<ListPage, ServiceError> + Copy,
) -> impl Stream<Item = Result<Bytes, ServiceError>> {
    stream::unfold((state, listing, Step::Send(first)), move |(state, mut listing, step)| async move {
        let page = match step {
            Step::Send(page) => Ok(page),
            Step::Fetch => listing.next_page_with_retries(CHUNK_ITEMS).await.and_then(checked),
            Step::Abort(error) => {
                // Lets the connection send the line with the problem first.
                tokio::task::yield_now().await;
                return Some((Err(error), (state, listing, Step::End)));
            }
            Step::End => return None,
        };
        let (chunk, next) = match page {
            Ok(page) if page.next.is_some() => (lines(page, direction, &state), Step::Fetch),
            Ok(page) => (lines(page, direction, &state), Step::End),
            // Aborting resets the connection, so the client detects the truncation even if this line is lost.
            Err(error) => {
                (format!("{}\n", json!({"problem": Problem::from(error.clone()).details})).into(), Step::Abort(error))
            }
        };
        Some((Ok(chunk), (state, listing, next)))
    })
}
