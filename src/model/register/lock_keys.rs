//! How the keys of the locks that clients acquire differ from other strong keys. See docs/internals/locks.md.

use crate::base::Key;
use crate::causal::{Content, Version, WriteMode};
use crate::ring::Layout;

/// The content type of a lock and of its queue. Clients cannot give it to a strong key.
pub const LOCK_TYPE: &str = "application/vnd.dunlin.lock";

/// The key of a lock's queue is the key of the lock with this suffix.
pub const LOCK_QUEUE_SUFFIX: &[u8] = b"#dunlin-queue";

/// Returns whether `content`, which the strong `key` has, is a lock.
pub fn is_lock(key: &Key, content: &Content) -> bool {
    content.content_type == LOCK_TYPE && !is_lock_queue(key, content)
}

/// Returns whether `content`, which the strong `key` has, is the queue of a lock.
pub fn is_lock_queue(key: &Key, content: &Content) -> bool {
    content.content_type == LOCK_TYPE && key.as_bytes().ends_with(LOCK_QUEUE_SUFFIX)
}

/// Returns whether `key` can hold the queue of a lock. It can also hold data.
pub fn is_queue_key(layout: &Layout, key: &Key) -> bool {
    key.as_bytes().ends_with(LOCK_QUEUE_SUFFIX) && layout.is_strong(key.as_bytes())
}

/// Returns whether listings and watches treat `key` as absent although it has these `versions` (hidden-queue rule).
pub fn is_hidden(layout: &Layout, key: &Key, versions: &[Version]) -> bool {
    matches!(versions, [only] if is_lock_queue(key, &only.content)) && is_queue_key(layout, key)
}

/// Returns whether `new` is the lock `old` with another expiry time.
pub fn is_lock_renewal(old: &Content, new: &Content) -> bool {
    let is_same_lock = [old, new].iter().all(|content| content.content_type == LOCK_TYPE) && old.value == new.value;
    is_same_lock && matches!(new.mode, WriteMode::Touch(_))
}
