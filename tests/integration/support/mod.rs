//! Fixtures shared by the integration tests.

pub(crate) mod declared;
pub(crate) mod dev_cluster;
pub(crate) mod join_cluster;
