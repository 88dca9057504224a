//! Long polling: a read that waits until its key differs from the client's copy.

use crate::auth::Caller;
use crate::kv::{GetRequest, KeyValueService, ReadResponse, ReadStatus, Reply};
use dunlin_core::client::{LongPoll, NodeClient};
use std::time::Duration;

/// The longest wait that a client can request, in milliseconds.
pub const MAX_WAIT_MS: u64 = 600_000;

/// Reads a key as soon as its state matches none of the request's `if_none_match` tags. A tag can also stand for a key
/// without a value. The status is `NotModified` if the key is unchanged after `wait`, or when `interrupted` completes.
///
/// The credentials are checked only with each read, so `interrupted` must complete when they are revoked.
pub async fn get_when_changed<'a>(
    service: &'a KeyValueService,
    caller: &Caller,
    request: GetRequest,
    wait: Duration,
    interrupted: impl Future<Output = ()>,
) -> Reply<ReadResponse<'a>> {
    let _counted = service.metrics().watches().start();
    let node = service.client();
    let started = node.now().time;
    let mut poll = LongPoll::new(started, started + wait);
    tokio::pin!(interrupted);
    loop {
        let caller = service.authenticator().resolve(caller.credential(), service.now());
        let mut reply = service.get(&caller, request.clone()).await;
        let Some(read) = reply.result.as_mut().ok().filter(|read| service.is_unchanged(read, &request.preconditions))
        else {
            return reply;
        };
        if poll.is_over(node) {
            if read.status == ReadStatus::Ok {
                read.status = ReadStatus::NotModified { context: read.context([]) };
            }
            return reply;
        }
        let expiry = read.view.values.iter().filter_map(|value| value.content.expires_at).min();
        // A waiting request must not hold the value in memory.
        drop(reply);
        tokio::select! {
            () = poll.await_change(node, request.key.clone(), expiry) => {}
            () = &mut interrupted => poll.end(),
        }
    }
}
