//! `GET /watch`: the changes of prefixes as Server-Sent Events.

mod events;
mod route;

pub(super) use route::{keep_reconnecting, routes};
