//! Fixtures shared by the integration tests.

pub(crate) mod commands;
pub(crate) mod declared;
pub(crate) mod dev_cluster;
pub(crate) mod fake_core;
pub(crate) mod guide;
pub(crate) mod manual_cluster;
pub(crate) mod process;
pub(crate) mod requests;
pub(crate) mod single_connection;
