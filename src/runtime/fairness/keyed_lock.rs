//! One first-in, first-out lock per key.

use super::lock;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::OwnedMutexGuard;

/// In front of a shared queue, it allows one waiter per key. The queue then serves the keys in rotation.
#[derive(Debug, Default)]
pub struct KeyedLock<K>(Mutex<HashMap<K, Weak<tokio::sync::Mutex<()>>>>);

impl<K: Hash + Eq> KeyedLock<K> {
    /// Waits for the lock of `key`.
    pub async fn lock(&self, key: K) -> OwnedMutexGuard<()> {
        self.mutex_of(key).lock_owned().await
    }

    pub(crate) fn is_locked(&self, key: &K) -> bool {
        lock(&self.0).get(key).is_some_and(|mutex| mutex.strong_count() > 0)
    }

    fn mutex_of(&self, key: K) -> Arc<tokio::sync::Mutex<()>> {
        let mut mutexes = lock(&self.0);
        mutexes.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            // The map grows only for keys that are in use.
            if mutexes.len() == mutexes.capacity() {
                mutexes.retain(|_, mutex| mutex.strong_count() > 0);
            }
            let mutex = Arc::default();
            mutexes.insert(key, Arc::downgrade(&mutex));
            mutex
        })
    }
}
