//! The data types of the store and the formats of its metadata files: records, the manifest, the checkpoint, file
//! names and errors.

pub(crate) mod bytes;
pub(crate) mod checkpoint;
pub(crate) mod envelope;
pub(crate) mod error;
pub(crate) mod finding;
pub(crate) mod limits;
pub(crate) mod location;
pub(crate) mod manifest;
pub(crate) mod meta_state;
pub(crate) mod names;
pub(crate) mod partition_meta;
pub(crate) mod record;
pub(crate) mod sealed;
