//! Large values: uploads, chunks and their collection. See docs/internals/large-values.md.
//!
//! Everything here is a client of the ordinary read and write path. The code consists of `async` functions over a
//! [`crate::client::NodeClient`].
//!
//! | File | Responsibility |
//! |---|---|
//! | `entry` | The internal keys of an upload, and the records stored under them |
//! | `objects` | Reads and writes of those keys, with retries |
//! | `upload` | Begins and finds uploads, and lists their parts |
//! | `writer`, `reader` | Write the chunks of a part, and read those of a byte range |
//! | `completion` | Writes the value of an upload at most once |
//! | `named` | Uploads that are addressed by a name |
//! | `duty` | Which node collects an upload, and how urgently |
//! | `collector` | Deletes the chunks that no version refers to |

mod collector;
mod completion;
mod duty;
mod entry;
mod named;
mod objects;
mod reader;
mod upload;
mod writer;

pub(crate) use collector::IN_DOUBT_DELAY;
pub use collector::{Collector, Pass, PassScope};
pub use duty::{CollectionDuty, Reclaim};
pub use entry::{Entry, UploadOwner, UploadSettings};
pub(crate) use entry::{RetainedCompletion, has_result};
pub use named::NamedUpload;
pub use objects::UploadError;
pub use reader::{ChunkRange, ChunkRanges};
pub use upload::{Upload, UploadState};
pub use writer::PartWriter;
