//! `/`, `/ui` and `/ui/`.

use super::files;
use crate::protocol::accept::Accept;
use crate::protocol::endpoint::Endpoint;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::{ApiRequest, ResponseHeader, Route};
use dunlin_api::{Code, Role};
use hyper::StatusCode;
use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, LOCATION, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS};
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::routes;

const CONSOLE: Endpoint = Endpoint::new("console", Role::Public);

/// Keys and values are hostile input. This policy forbids inline scripts and styles, all other hosts, framing, and
/// every DOM function that parses HTML (Trusted Types). Stored images are displayed from `data:` URLs, which have no
/// origin even if they are opened in a tab.
const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
                           connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                           require-trusted-types-for 'script'; trusted-types 'none'";

const REDIRECT_HEADERS: &[ResponseHeader] =
    &[ResponseHeader { name: "Location", statuses: &[302], description: "The web console" }];

/// The entry points of a node.
#[derive(Debug, Serialize, ToSchema)]
struct ApiIndex {
    name: &'static str,
    console: &'static str,
    docs: &'static str,
    openapi: &'static str,
    keys: &'static str,
    cluster: &'static str,
    metrics: &'static str,
    ready: &'static str,
}

const INDEX: ApiIndex = ApiIndex {
    name: "dunlin",
    console: "/ui/",
    docs: "/docs",
    openapi: "/openapi.json",
    keys: "/kv",
    cluster: "/cluster",
    metrics: "/metrics",
    ready: "/readyz",
};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(CONSOLE, routes!(get_index)).headers(REDIRECT_HEADERS),
        Route::new(CONSOLE, routes!(redirect_to_console)).headers(REDIRECT_HEADERS),
        Route::new(CONSOLE, routes!(get_console_file)).errors(&[&[Code::NotFound]]),
    ]
}

/// List the entry points of the API
#[utoipa::path(get, path = "/", tag = "docs", responses(
    (status = 200, description = "The paths of the main endpoints", body = ApiIndex),
    (status = 302, description = "`Accept` names `text/html`, so the client is sent to the web console"),
))]
async fn get_index(request: ApiRequest) -> Response {
    let is_browser = Accept::parse(&request.head.headers).names("text/html");
    let mut response = if is_browser { redirect() } else { response::json(StatusCode::OK, &INDEX) };
    response::set_revalidate(&mut response);
    response
}

/// Go to the web console
#[utoipa::path(get, path = "/ui", tag = "docs", responses((status = 302, description = "A redirect to `/ui/`")))]
async fn redirect_to_console() -> Response {
    redirect()
}

/// Get the web console or one of its files
#[utoipa::path(
    get, path = "/ui/{file}", tag = "docs",
    params(("file" = String, Path, description = "File name, or empty for the page", example = "index.html")),
    responses((
        status = 200, description = "The file",
        content(("text/html; charset=utf-8"), ("text/css"), ("text/javascript"), ("image/svg+xml"), ("text/plain; charset=utf-8")),
    )),
)]
async fn get_console_file(request: ApiRequest) -> Result<Response, Problem> {
    let file = files::find(request.raw_path_parameter());
    let (content_type, content) = file.ok_or_else(|| Problem::new(Code::NotFound, "no such file"))?;
    let mut response = response::with_body(StatusCode::OK, content_type, content);
    response::set(&mut response, CONTENT_SECURITY_POLICY, PAGE_POLICY);
    response::set(&mut response, X_CONTENT_TYPE_OPTIONS, "nosniff");
    response::set(&mut response, REFERRER_POLICY, "no-referrer");
    // After an upgrade, a browser must not mix files of two versions.
    response::set(&mut response, CACHE_CONTROL, "no-cache");
    Ok(response)
}

/// The location is relative, so that it also works behind a proxy that adds a path prefix.
fn redirect() -> Response {
    let mut response = response::empty(StatusCode::FOUND);
    response::set(&mut response, LOCATION, "ui/");
    response
}
