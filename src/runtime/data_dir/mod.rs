//! The files in the data directory that do not belong to the store: node identity, layouts, policies and join credentials.
//!
//! Each file is replaced atomically, so a crash leaves either the old or the new contents.

pub(crate) mod identity;
pub(crate) mod join_files;
pub(crate) mod layouts;
pub(crate) mod policies;
