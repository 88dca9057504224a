//! The complete HTTP API: the data routes, the routes for operators, the console and the documentation.

use crate::docs::openapi;
use crate::protocol::endpoint::Endpoint;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::{Api, Route};
use crate::{admin, compat, console, docs, kv, scoped_tokens, uploads, watch};
use dunlin_api::{Code, Role};
use hyper::StatusCode;
use std::sync::LazyLock;
use utoipa_axum::routes;

/// Returns the router over all routes of a node.
pub fn api() -> &'static Api {
    static API: LazyLock<Api> = LazyLock::new(|| Api::new(all_routes()));
    &API
}

fn all_routes() -> Vec<Route> {
    let openapi = vec![Route::new(Endpoint::new("docs", Role::Public), routes!(get_openapi))];
    let groups = [
        kv::routes(),
        kv::transaction_routes(),
        kv::history_routes(),
        kv::lock_routes(),
        uploads::routes(),
        watch::routes(),
        compat::routes(),
        scoped_tokens::routes(),
        admin::routes(),
        console::routes(),
        openapi,
        docs::routes(),
    ];
    groups.into_iter().flatten().collect()
}

/// Get this OpenAPI document
#[utoipa::path(get, path = "/openapi.json", tag = "docs", responses(
    (status = 200, description = "An OpenAPI 3.1 document", body = std::collections::BTreeMap<String, Value>),
))]
async fn get_openapi() -> Result<Response, Problem> {
    static DOCUMENT: LazyLock<String> = LazyLock::new(|| openapi::document(&all_routes()).to_string());
    // The first request builds the document, which would otherwise delay the shard that shares this thread.
    let document = tokio::task::spawn_blocking(|| DOCUMENT.as_str()).await;
    let document = document.map_err(|error| Problem::transient(Code::NotReady, error.to_string()))?;
    Ok(response::with_body(StatusCode::OK, "application/json", document))
}
