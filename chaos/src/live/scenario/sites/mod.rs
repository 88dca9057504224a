//! Scenarios with delay and limited bandwidth between zones.

mod clients;
mod three;
mod two;

pub(super) use three::three_sites;
pub(super) use two::two_sites;
