//! Lets the calls on one key run in the order in which they were started.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;

/// What a call does with its key. Consecutive reads overlap, and so do consecutive increments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Increment,
    Write,
}

/// For each key with unfinished calls, their groups by ascending number. Only the first group runs.
#[derive(Debug, Default)]
pub(super) struct KeyOrder(Mutex<BTreeMap<Bytes, BTreeMap<u64, Group>>>);

/// Consecutive calls that may overlap.
#[derive(Debug)]
struct Group {
    access: Access,
    calls: usize,
    is_first: watch::Sender<bool>,
}

/// The position of a call among those on its key. The later calls wait until it is dropped.
#[derive(Debug)]
pub(super) struct Turn {
    order: Arc<KeyOrder>,
    key: Bytes,
    group: u64,
    is_first: watch::Receiver<bool>,
}

impl KeyOrder {
    /// Adds a call behind the unfinished calls on `key`.
    pub(super) fn push(self: &Arc<Self>, key: Bytes, access: Access) -> Turn {
        let mut queues = self.lock();
        let groups = queues.entry(key.clone()).or_default();
        let number = match groups.last_key_value() {
            Some((number, last)) if last.access == access && access != Access::Write => *number,
            Some((number, _)) => number + 1,
            None => 0,
        };
        let is_first = groups.is_empty();
        let group =
            groups.entry(number).or_insert_with(|| Group { access, calls: 0, is_first: watch::Sender::new(is_first) });
        group.calls += 1;
        Turn { order: Arc::clone(self), key, group: number, is_first: group.is_first.subscribe() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Bytes, BTreeMap<u64, Group>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Turn {
    /// Returns once the call may run.
    pub(super) async fn wait(&mut self) {
        // The sender outlives the turns of its group.
        _ = self.is_first.wait_for(|is_first| *is_first).await;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut queues = self.order.lock();
        let Some(groups) = queues.get_mut(&self.key) else { return };
        let Some(group) = groups.get_mut(&self.group) else { return };
        group.calls -= 1;
        if group.calls > 0 {
            return;
        }
        groups.remove(&self.group);
        match groups.first_key_value() {
            Some((_, first)) => _ = first.is_first.send_replace(true),
            None => _ = queues.remove(&self.key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::Random;
    use futures_util::FutureExt;

    #[test]
    fn call_runs_once_no_earlier_call_conflicts_with_it() {
        for seed in 0..200 {
            let mut random = Random::from_seed(seed);
            let order = Arc::new(KeyOrder::default());
            // The calls of a run have the same key, and were started without a conflicting call between them.
            let mut calls: Vec<(usize, Access, usize, Turn)> = Vec::new();
            for step in 0..100 {
                if calls.is_empty() || random.u64() % 20 < 11 {
                    let key = random.u64() as usize % 2;
                    let access = [Access::Read, Access::Increment, Access::Write][random.u64() as usize % 3];
                    let last = calls.iter().rfind(|call| call.0 == key);
                    let run =
                        last.filter(|last| last.1 == access && access != Access::Write).map_or(step, |last| last.2);
                    calls.push((key, access, run, order.push(key.to_string().into(), access)));
                } else {
                    // A running call ends, or a waiting one is canceled.
                    calls.remove(random.u64() as usize % calls.len());
                }
                let first_runs = [0, 1].map(|key| calls.iter().find(|call| call.0 == key).map(|call| call.2));
                for (key, _, run, turn) in &mut calls {
                    assert_eq!(turn.wait().now_or_never().is_some(), first_runs[*key] == Some(*run), "seed {seed}");
                }
            }
            drop(calls);
            assert!(order.lock().is_empty());
        }
    }
}
