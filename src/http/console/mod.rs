//! The web console at `/ui/`, and the index at `/`.
//!
//! The console consists of static files that call the public API. See docs/internals/console.md.

mod files;
mod pages;

pub(super) use pages::routes;
