//! Large values for a protocol front end: access checks, memory limits and background tasks around [`dunlin_core::large`].

mod abandoned;
mod collection;
mod open_uploads;
mod quotas;
mod reader;
mod service;
mod writer;

pub use open_uploads::MAX_OPEN_UPLOADS;
pub use reader::ValueReader;
pub use service::LargeValues;
pub use writer::{CHUNK_BYTES, ChunkWriter, StreamedUpload};
