//! Segment files, which hold the log's records: a header followed by checksummed frames.

mod checksum;
pub(crate) mod frame;
pub(crate) mod header;
pub(crate) mod identifiers;
pub(crate) mod reader;
pub(crate) mod scan;
pub(crate) mod tail;
