//! Tracks what each client connection is doing, so that the node can shed the least useful ones when it runs out of
//! connections or of memory for responses. See "Client connections" in docs/internals/runtime.md.

mod activity;
mod table;
mod tracked;

pub(super) use activity::{Eviction, Stage};
pub(super) use table::{Connection, ConnectionTable};
pub(super) use tracked::{
    TrackedBody, TrackedStream, current_caller, current_is_shed, in_stage, on_connection, set_caller, spawn_for_request,
};
