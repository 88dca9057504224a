//! Assigns each message to one of the streams of a connection.

use super::quic::limits::MAX_SMALL_FRAME_BYTES;
use dunlin_core::large::Entry;
use dunlin_core::replication::{AntiEntropyMessage, Message, Operation, ReplicateRequest, ReportMessage, RequestId};

/// Selects the queue and the stream for a frame. The value is the stream's priority in QUIC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    /// A small frame for which a request is waiting.
    Foreground = 2,
    /// A large frame for which a request is waiting. It has its own stream so that small frames can overtake it.
    Large = 1,
    /// A chunk, a hint or repair data, of any size.
    Bulk = 0,
}

impl Priority {
    /// Returns the priority of a message whose frame has `bytes` bytes.
    pub(crate) fn of(message: &Message, bytes: usize) -> Self {
        if is_bulk(message) {
            Priority::Bulk
        } else if bytes > MAX_SMALL_FRAME_BYTES || matches!(message, Message::ReplicateChosen(..)) {
            // `ReplicateChosen` must not overtake the register to which it refers.
            Priority::Large
        } else {
            Priority::Foreground
        }
    }
}

fn is_bulk(message: &Message) -> bool {
    match message {
        // A clock must not overtake the chunks that it covers, or the peer would pull them a second time.
        Message::AntiEntropy(AntiEntropyMessage::ClockResponse { .. } | AntiEntropyMessage::PullResponse(_))
        | Message::Replicate(ReplicateRequest {
            request: None | Some(RequestId::Handoff(_) | RequestId::BackgroundWrite(_)),
            ..
        })
        | Message::Report(ReportMessage::History { .. })
        | Message::ReadResponse { request: RequestId::ChunkRead(_), .. } => true,
        Message::Replicate(write) => Entry::is_chunk(&write.key) && !write.state.versions.is_empty(),
        Message::Forward { command, .. } => {
            Entry::is_chunk(&command.key) && matches!(command.operation, Operation::Write { content: Some(_), .. })
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::replication::{Command, Condition, Forwarding, NewContent, Options, ReadId, ReadReply};
    use dunlin_model::base::Key;
    use dunlin_model::causal::UploadId;

    #[test]
    fn purpose_decides_whether_a_message_is_bulk() {
        let put = |key| {
            let operation =
                Operation::Write { content: Some(NewContent::default()), seen: None, condition: Condition::Always };
            let command = Command { key, operation, options: Options::default() };
            Message::Forward { request: 1, command: command.into(), forwarding: Forwarding::default() }
        };
        let response = |request| Message::ReadResponse { request, reply: ReadReply::Same };
        let by_size = |message| [100, 1 << 20].map(|bytes| Priority::of(&message, bytes));
        let awaited =
            [put(Key::new("k").unwrap()), put(Entry::Activity.key(UploadId(1))), response(RequestId::Read(ReadId(1)))];
        assert_eq!(awaited.map(by_size), [[Priority::Foreground, Priority::Large]; 3]);
        let chunks =
            [put(Entry::Chunk { part: 1, index: 0 }.key(UploadId(1))), response(RequestId::ChunkRead(ReadId(1)))];
        assert_eq!(chunks.map(by_size), [[Priority::Bulk; 2]; 2]);
    }
}
