//! How the keys of the locks that clients acquire differ from other strong keys. See docs/internals/locks.md.

use crate::base::Key;
use crate::causal::{Content, WriteMode};

/// The content type of a lock and of its queue. Clients cannot give it to a strong key.
pub const LOCK_TYPE: &str = "application/vnd.dunlin.lock";

/// The key of a lock's queue is the key of the lock with this suffix.
pub const LOCK_QUEUE_SUFFIX: &[u8] = b"#dunlin-queue";

/// Returns whether `content`, which the strong `key` has, is a lock.
pub fn is_lock(key: &Key, content: &Content) -> bool {
    content.content_type == LOCK_TYPE && !is_lock_queue(key, content)
}

/// Returns whether `content` is the queue of a lock.
pub fn is_lock_queue(key: &Key, content: &Content) -> bool {
    content.content_type == LOCK_TYPE && key.as_bytes().ends_with(LOCK_QUEUE_SUFFIX)
}

/// Returns whether `new` is the lock `old` with another expiry time.
pub fn is_lock_renewal(old: &Content, new: &Content) -> bool {
    let is_same_lock = [old, new].iter().all(|content| content.content_type == LOCK_TYPE) && old.value == new.value;
    is_same_lock && matches!(new.mode, WriteMode::Touch(_))
}
