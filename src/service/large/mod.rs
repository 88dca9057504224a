//! Large values for a protocol front end: access checks, memory limits and background tasks around [`dunlin_core::large`].

mod abandoned;
mod collection;
mod pacing;
mod quotas;
mod reader;
mod service;
mod store;
mod writer;

pub use reader::ValueReader;
pub use service::LargeValues;
pub use store::ClusterStore;
pub use writer::{CHUNK_BYTES, ChunkWriter, StreamedUpload};
