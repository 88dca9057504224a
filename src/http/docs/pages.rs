//! `/docs` and `/redoc`.

use crate::protocol::endpoint::Endpoint;
use crate::protocol::problem::Problem;
use crate::protocol::response::{self, Response};
use crate::routing::{ApiRequest, Route};
use dunlin_api::{Code, Role};
use hyper::StatusCode;
use hyper::header::{CONTENT_ENCODING, CONTENT_SECURITY_POLICY};
use utoipa_axum::routes;

const DOCS: Endpoint = Endpoint::new("docs", Role::Public);

/// Blocks all requests to other hosts. ReDoc would otherwise load its logo from a CDN. Its search runs in a `blob:` worker.
const PAGE_POLICY: &str = "default-src 'none'; script-src 'self' 'unsafe-inline'; style-src 'self' 'unsafe-inline'; \
                           img-src data:; worker-src blob:; connect-src 'self'; base-uri 'none'; form-action 'none'; \
                           frame-ancestors 'none'";

/// The name, content type and gzipped content of each third-party file. See `assets/README.md`.
const ASSETS: [(&str, &str, &[u8]); 3] = [
    ("swagger-ui.css", "text/css", include_bytes!("assets/swagger-ui.css.gz")),
    ("swagger-ui-bundle.js", "text/javascript", include_bytes!("assets/swagger-ui-bundle.js.gz")),
    ("redoc.standalone.js", "text/javascript", include_bytes!("assets/redoc.standalone.js.gz")),
];

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(DOCS, routes!(get_swagger_ui)),
        Route::new(DOCS, routes!(get_redoc)),
        Route::new(DOCS, routes!(get_docs_asset)).errors(&[&[Code::NotFound]]),
    ]
}

/// Browse and try the API with Swagger UI
#[utoipa::path(get, path = "/docs", tag = "docs", responses(
    (status = 200, description = "An HTML page", content_type = "text/html; charset=utf-8"),
))]
async fn get_swagger_ui() -> Response {
    page(include_str!("swagger-ui.html"))
}

/// Read the API reference with ReDoc
#[utoipa::path(get, path = "/redoc", tag = "docs", responses(
    (status = 200, description = "An HTML page", content_type = "text/html; charset=utf-8"),
))]
async fn get_redoc() -> Response {
    page(include_str!("redoc.html"))
}

/// Get a script or style sheet of the documentation pages
#[utoipa::path(
    get, path = "/docs/{file}", tag = "docs",
    params(("file" = String, Path, description = "File name", example = "swagger-ui.css")),
    responses((status = 200, description = "The file, always gzip-encoded", content(("text/css"), ("text/javascript")))),
)]
async fn get_docs_asset(request: ApiRequest) -> Result<Response, Problem> {
    let asset = ASSETS.into_iter().find(|(name, ..)| *name == request.raw_path_parameter());
    let (_, content_type, gzipped) = asset.ok_or_else(|| Problem::new(Code::NotFound, "no such file"))?;
    let mut response = response::with_body(StatusCode::OK, content_type, gzipped);
    response::set(&mut response, CONTENT_ENCODING, "gzip");
    Ok(response)
}

fn page(html: &'static str) -> Response {
    let mut response = response::with_body(StatusCode::OK, "text/html; charset=utf-8", html);
    response::set(&mut response, CONTENT_SECURITY_POLICY, PAGE_POLICY);
    response
}
