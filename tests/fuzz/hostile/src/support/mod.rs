//! Fixtures and helpers shared by the fuzz targets.

pub(crate) mod conversation;
pub(crate) mod history;
pub(crate) mod memory;
pub(crate) mod messages;
pub(crate) mod metadata;
pub(crate) mod patches;
pub(crate) mod pieces;
pub(crate) mod quotas;
pub(crate) mod watches;
