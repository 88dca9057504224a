//! The OpenAPI document, Swagger UI and ReDoc. All assets are embedded in the binary, so the pages work offline.

pub(super) mod openapi;
mod pages;

pub(super) use pages::routes;
