//! `GET /kv` and `POST /query`: one page of keys as JSON, or a stream of all keys as NDJSON.

use super::headers;
use super::list_query::{ListQuery, encode_cursor};
use super::parameters::QUERY;
use super::query::KeyQuery;
use crate::protocol::accept::{Accept, NDJSON};
use crate::protocol::conditions::invalid_at;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::protocol::values::item_of;
use crate::routing::ApiRequest;
use crate::state::HttpState;
use axum::body::Body;
use bytes::Bytes;
use dunlin_api::header::NEXT;
use dunlin_api::{Item, Page, Query};
use dunlin_runtime::service::{ListItem, ListPage, Listing, ServiceError};
use futures_util::{Stream, stream};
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
                                and streams all items unless `limit` is set.";

/// List keys in byte order
///
/// A page can be shorter than `limit`, or empty, without being the last: continue until `next` is absent.
#[utoipa::path(get, path = "/kv", tag = "kv", responses(
    (status = 200, description = PAGE_DESCRIPTION, body = Page),
))]
pub(super) async fn list_keys(request: ApiRequest) -> Result<Response, Problem> {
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

async fn respond(request: ApiRequest, query: ListQuery) -> Result<Response, Problem> {
    let ApiRequest { state, caller, head, .. } = request;
    let accept = Accept::parse(&head.headers);
    let is_ndjson = accept.prefers(NDJSON, "application/json") || !accept.allows("application/json");
    let ListQuery { mut request, limit, field_paths } = query;
    request.options = headers::in_transaction(request.options, &head.headers)?;
    let prefix = request.prefix.clone();
    let is_query = request.filter.is_some() || head.method == Method::POST;
    let mut listing = state.service.list(&caller, request)?;
    let first = match listing.next_page(limit.unwrap_or(if is_ndjson { CHUNK_ITEMS } else { DEFAULT_LIMIT })).await {
        Err(ServiceError::InvalidPattern(error)) => {
            return Err(invalid_at(field_paths.get(error.condition).map_or("where", String::as_str), error));
        }
        page => page?,
    };
    let plan = is_query.then(|| listing.plan().name());
    if let Some(plan) = plan {
        state.service.metrics().count_query(plan);
    }
    let next = first.continue_after.as_ref().map(|last| encode_cursor(last, &prefix));
    let mut response = if !is_ndjson {
        response::json(StatusCode::OK, &Page { items: items(first.items, &state), next, plan: plan.map(Into::into) })
    } else if next.is_some() && limit.is_none() && head.method != Method::HEAD {
        response::with_body(StatusCode::OK, NDJSON, Body::from_stream(chunks(state, listing, first)))
    } else {
        let mut response = response::with_body(StatusCode::OK, NDJSON, lines(first.items, &state));
        if let Some(next) = next {
            response::set(&mut response, NEXT, next);
        }
        response
    };
    response::set_untrusted(&mut response);
    response::set_revalidate(&mut response);
    Ok(response)
}

fn items(items: Vec<ListItem>, state: &HttpState) -> Vec<Item> {
    let status = state.service.core().status();
    items.into_iter().map(|item| item_of(item, &status.actors)).collect()
}

fn lines(page: Vec<ListItem>, state: &HttpState) -> Bytes {
    let mut lines = Vec::new();
    for item in items(page, state) {
        lines.extend(response::to_json(&item));
        lines.push(b'\n');
    }
    lines.into()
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
fn chunks(state: Arc<HttpState>, listing: Listing, first: ListPage) -> impl Stream<Item = Result<Bytes, ServiceError>> {
    stream::unfold((state, listing, Step::Send(first)), |(state, mut listing, step)| async move {
        let page = match step {
            Step::Send(page) => Ok(page),
            Step::Fetch => listing.next_page_with_retries(CHUNK_ITEMS).await,
            Step::Abort(error) => {
                // Lets the connection send the line with the problem first.
                tokio::task::yield_now().await;
                return Some((Err(error), (state, listing, Step::End)));
            }
            Step::End => return None,
        };
        let (chunk, next) = match page {
            Ok(ListPage { items, continue_after: Some(_) }) => (lines(items, &state), Step::Fetch),
            Ok(ListPage { items, continue_after: None }) => (lines(items, &state), Step::End),
            // Aborting resets the connection, so the client detects the truncation even if this line is lost.
            Err(error) => {
                (format!("{}\n", json!({"problem": Problem::from(error.clone()).details})).into(), Step::Abort(error))
            }
        };
        Some((Ok(chunk), (state, listing, next)))
    })
}
