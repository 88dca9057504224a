//! `/compat`: the routes of simple HTTP key-value stores, translated into service calls. See
//! docs/guide/compatibility-routes.md.

mod handlers;
mod input;
mod lock;
mod output;

pub(super) use handlers::routes;
