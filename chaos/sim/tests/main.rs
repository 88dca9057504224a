//! Integration tests that run the core in the simulator.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test may fail by panicking")]

mod actor_churn;
mod counters;
mod crash;
mod detector;
mod failover;
mod golden;
mod history;
mod memory;
mod patches;
mod placement;
mod quotas;
mod ranges;
mod restore_points;
mod scaling;
mod scenarios;
mod schemas;
mod simulation;
mod sweep;
mod takeover;
mod toy;
mod trust;
mod watch;
