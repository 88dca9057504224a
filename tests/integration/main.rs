//! Integration tests of the `dunlin` crate. They form one binary, so they link once and run in parallel.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test may fail by panicking")]

mod admission;
mod clock_skew;
mod cluster;
mod commands;
mod concurrency;
mod configs;
mod deployment;
mod edge_values;
mod environment;
mod find;
mod guides;
mod http;
mod large;
mod memory;
mod migration;
mod outliers;
mod placement;
mod procedures;
mod settings;
mod static_shards;
mod strong;
mod support;
mod tidy;
mod transport;
mod watch;
