//! Lets concurrent callers share one execution of the same read.

use super::lock;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// A caller gets only the result of a read that started after its call, so sharing preserves linearizability.
#[derive(Debug)]
pub struct Coalescer<K, V> {
    groups: Mutex<BTreeMap<K, Weak<Group<V>>>>,
}

/// The state of the concurrent callers with one key.
#[derive(Debug)]
struct Group<V> {
    started_reads: AtomicU64,
    /// The number and the result of the last successful read. Locked during a read.
    last: tokio::sync::Mutex<Option<(u64, V)>>,
}

impl<K, V> Default for Coalescer<K, V> {
    fn default() -> Self {
        Coalescer { groups: Mutex::default() }
    }
}

impl<K: Ord, V: Clone> Coalescer<K, V> {
    /// Returns the result of `read`, or that of another caller with the same `key`. Waits at most `max_wait` for other
    /// callers. Errors are not shared.
    pub async fn run<E>(&self, key: K, max_wait: Duration, read: impl Future<Output = Result<V, E>>) -> Result<V, E> {
        let group = self.group(key);
        let first_usable = group.started_reads.load(Ordering::SeqCst);
        let Ok(mut last) = tokio::time::timeout(max_wait, group.last.lock()).await else { return read.await };
        if let Some((_, value)) = last.as_ref().filter(|(number, _)| *number >= first_usable) {
            return Ok(value.clone());
        }
        let number = group.started_reads.fetch_add(1, Ordering::SeqCst);
        let value = read.await?;
        *last = Some((number, value.clone()));
        Ok(value)
    }

    fn group(&self, key: K) -> Arc<Group<V>> {
        let mut groups = lock(&self.groups);
        groups.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let group = Arc::new(Group { started_reads: AtomicU64::new(0), last: None.into() });
            groups.retain(|_, group| group.strong_count() > 0);
            groups.insert(key, Arc::downgrade(&group));
            group
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn callers_share_only_a_read_that_starts_after_their_call() {
        let coalescer = Coalescer::default();
        let call = |(caller, key)| {
            coalescer.run(key, Duration::from_secs(3600), async move {
                tokio::task::yield_now().await;
                Ok::<usize, ()>(caller)
            })
        };
        let results = futures_util::future::join_all("aaaab".chars().enumerate().map(call)).await;
        assert_eq!(results, [0, 1, 1, 1, 4].map(Ok));
    }
}
