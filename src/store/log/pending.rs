//! Records that wait for an append, and their encoding on other threads than that of the log.

use crate::codec::Codec;
use crate::segment::frame::{EncodedRecord, Payload};
use crate::{Record, Sequence};
use std::sync::Arc;

/// A record that has no position in the log yet. The log encodes it, unless a [`RecordEncoder`] has done so.
#[derive(Debug)]
pub struct PendingRecord {
    record: Record,
    payload: Option<Payload>,
}

/// Encodes records for one open log, on any thread. The results stay valid until that log is closed, because its data key
/// and its formats change only when it is opened.
#[derive(Debug, Clone)]
pub struct RecordEncoder(Arc<Codec>);

impl RecordEncoder {
    pub(super) fn new(codec: Arc<Codec>) -> Self {
        RecordEncoder(codec)
    }

    /// Serializes, compresses, encrypts and checksums `record`, as far as that is possible without a position.
    pub fn encode(&self, record: Record) -> PendingRecord {
        PendingRecord { payload: Some(Payload::of(&self.0, &record)), record }
    }
}

impl PendingRecord {
    /// Returns the record.
    pub fn record(&self) -> &Record {
        &self.record
    }

    pub(super) fn encoded(&self, codec: &Codec, sequence: Sequence) -> EncodedRecord<'_> {
        match &self.payload {
            Some(payload) => EncodedRecord::new(sequence, &self.record, payload),
            None => EncodedRecord::of(codec, sequence, &self.record),
        }
    }
}

impl From<Record> for PendingRecord {
    fn from(record: Record) -> Self {
        PendingRecord { record, payload: None }
    }
}
