//! Tests for client reads, writes and listings.

mod confirmation;
mod explain;
mod forwards;
mod listings;
pub(super) mod reads;
pub(super) mod writes;
