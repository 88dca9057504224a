//! Scrubbing: finds corruption in sealed segments and rebuilds corrupt key files.

pub(crate) mod segment_scrub;
pub(crate) mod verify;
