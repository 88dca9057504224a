//! A local cluster of real `dunlin` processes: their files, network proxy, clocks, admin commands and status endpoints.

pub(crate) mod clock;
pub(crate) mod directory;
pub(crate) mod haproxy;
pub(crate) mod link;
pub(crate) mod local;
pub(crate) mod memory;
pub(crate) mod operator;
pub(crate) mod probe;
pub(crate) mod process;
pub(crate) mod proxy;
pub(crate) mod run_error;
pub(crate) mod small_disk;
