//! Failure detection by direct and indirect pings, and discovery through seed addresses.

mod probe;
mod prober;
mod relay;
mod seeds;
mod watch;

pub(super) use prober::Prober;
pub(super) use seeds::Seeds;
