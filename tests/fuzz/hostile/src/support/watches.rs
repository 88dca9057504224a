//! Samples of the messages of a watch session.

use super::messages::key;
use dunlin_core::replication::{KeyPattern, LogRequest, LogUpdate, Message, SessionBatch, WatchMessage};

/// Returns the messages of a session.
pub fn watch_messages() -> Vec<Message> {
    let pattern = KeyPattern::Prefix("k".into());
    let requests = vec![
        LogRequest::Subscribe(pattern.clone(), 2),
        LogRequest::Unsubscribe(KeyPattern::Key("other".into())),
        LogRequest::End,
    ];
    let updates = vec![
        LogUpdate::Predecessors(vec![6]),
        LogUpdate::Entry(3, key("k")),
        LogUpdate::Subscribed { pattern, start: 2, end: 4 },
        LogUpdate::End(4),
    ];
    let messages = [
        WatchMessage::Requests(SessionBatch { session: 5, received: 0, first: 0, items: requests }),
        WatchMessage::Updates(7, SessionBatch { session: 5, received: 3, first: 0, items: updates }),
        WatchMessage::Close(5),
    ];
    messages.map(Message::Watch).into()
}
