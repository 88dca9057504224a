//! The interface through which the compactor, the scrubber and the indexer reach the log and the shards.
//!
//! These threads own no shared state. Log operations run on the flusher between two batches, and shard operations run
//! on the drivers.

use crate::storage::backend::NodeDisk;
use crate::storage::flusher::{self, FlushRequest};
use dunlin_core::node::{Input, Sharding};
use dunlin_host::process::allocator::release_unused;
use dunlin_store::{Log, RecordRef};
use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::Duration;
use tokio::sync::mpsc;

/// Queue capacity per driver. The compactor and the scrubber each have at most one request pending.
const MAX_PENDING: usize = 2;

/// A request from a maintenance thread to a shard driver, with the channel for the response.
pub(crate) enum MaintenanceRequest {
    /// Checks which of these records are still live.
    CheckLive(Vec<RecordRef>, Sender<Vec<bool>>),
    /// Passes an input to the shard. The response is sent once the resulting appends have been submitted.
    Notify(Box<Input>, Sender<()>),
}

/// The request channels to the drivers, indexed by shard.
#[derive(Clone)]
pub(crate) struct MaintenanceSenders {
    drivers: Vec<mpsc::Sender<MaintenanceRequest>>,
    sharding: Sharding,
}

impl MaintenanceSenders {
    pub(crate) fn new(sharding: Sharding) -> (MaintenanceSenders, Vec<mpsc::Receiver<MaintenanceRequest>>) {
        let (drivers, requests) = (0..sharding.shards()).map(|_| mpsc::channel(MAX_PENDING)).unzip();
        (MaintenanceSenders { drivers, sharding }, requests)
    }
}

/// A maintenance thread's connection to the flusher and the drivers. All methods block.
pub(crate) struct MaintenanceHandle {
    flusher: Sender<FlushRequest>,
    shards: MaintenanceSenders,
    stop: Receiver<()>,
}

/// Stops a maintenance thread when dropped.
pub(crate) struct StopOnDrop {
    #[expect(dead_code, reason = "dropping the sender stops the thread")]
    stop: Sender<()>,
}

/// The node is shutting down.
pub(crate) struct Stopped;

impl MaintenanceHandle {
    pub(crate) fn new(flusher: Sender<FlushRequest>, shards: MaintenanceSenders) -> (MaintenanceHandle, StopOnDrop) {
        let (stop, stopped) = std::sync::mpsc::channel();
        (MaintenanceHandle { flusher, shards, stop: stopped }, StopOnDrop { stop })
    }

    /// Returns whether each record is live. Returns an empty list if a driver has exited, in which case all must be
    /// treated as live.
    pub(crate) fn check_live(&self, queries: &[RecordRef]) -> Vec<bool> {
        let mut by_shard: BTreeMap<usize, (Vec<usize>, Vec<RecordRef>)> = BTreeMap::new();
        for (at, query) in queries.iter().enumerate() {
            let (indices, own) = by_shard.entry(self.shards.sharding.of(query.partition)).or_default();
            indices.push(at);
            own.push(query.clone());
        }
        // All requests are sent first, so that the shards work at the same time.
        let mut pending = Vec::new();
        for (shard, driver) in self.shards.drivers.iter().enumerate() {
            let Some((indices, own)) = by_shard.remove(&shard) else { continue };
            let (response, responses) = std::sync::mpsc::channel();
            if driver.blocking_send(MaintenanceRequest::CheckLive(own, response)).is_err() {
                return Vec::new();
            }
            pending.push((indices, responses));
        }
        let mut current = vec![true; queries.len()];
        for (indices, responses) in pending {
            let Ok(responses) = responses.recv() else { return Vec::new() };
            for (at, response) in indices.into_iter().zip(responses) {
                if let Some(slot) = current.get_mut(at) {
                    *slot = response;
                }
            }
        }
        current
    }

    /// Passes `input` to every shard in turn and waits until each has handled it. The first shard is last, so that its
    /// requests, such as an actor rotation after corruption, follow the appends of the others.
    pub(crate) fn notify(&self, input: &Input) -> Result<(), Stopped> {
        for driver in self.shards.drivers.iter().rev() {
            let (response, responses) = std::sync::mpsc::channel();
            driver.blocking_send(MaintenanceRequest::Notify(Box::new(input.clone()), response)).map_err(|_| Stopped)?;
            responses.recv().map_err(|_| Stopped)?;
        }
        Ok(())
    }

    /// Runs `work` on the flusher thread and returns its result.
    pub(crate) fn with_log<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Log<NodeDisk>) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        flusher::with_log(&self.flusher, work).ok_or(Stopped)
    }

    pub(crate) fn wait(&self, how_long: Duration) -> Result<(), Stopped> {
        release_unused();
        match self.stop.recv_timeout(how_long) {
            Err(RecvTimeoutError::Timeout) => Ok(()),
            Ok(()) | Err(RecvTimeoutError::Disconnected) => Err(Stopped),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::base::Key;
    use dunlin_model::ring::{PartitionId, Partitioning};
    use dunlin_store::{RecordLocation, RecordOwner};

    /// The test drivers report a record as live if its number is even.
    fn query(number: u32) -> RecordRef {
        let holder = RecordOwner::Key(Key::new(number.to_string()).unwrap());
        RecordRef {
            partition: PartitionId(number / 2),
            owner: holder,
            location: RecordLocation { segment: 1, offset: number, length: 8 },
        }
    }

    fn handle() -> (MaintenanceHandle, StopOnDrop, Vec<mpsc::Receiver<MaintenanceRequest>>) {
        let (shards, requests) = MaintenanceSenders::new(Sharding::new(Partitioning::default(), 2));
        let (handle, stop) = MaintenanceHandle::new(std::sync::mpsc::channel().0, shards);
        (handle, stop, requests)
    }

    #[test]
    fn each_shard_checks_its_own_records_and_results_keep_their_order() {
        let (handle, _stop, requests) = handle();
        std::thread::scope(|scope| {
            for (shard, mut requests) in requests.into_iter().enumerate() {
                scope.spawn(move || {
                    let Some(MaintenanceRequest::CheckLive(queries, response)) = requests.blocking_recv() else {
                        panic!("expected a liveness check")
                    };
                    assert!(queries.iter().all(|query| query.partition.0 as usize % 2 == shard));
                    response.send(queries.iter().map(|query| query.location.offset % 2 == 0).collect()).unwrap();
                });
            }
            let numbers = [5, 0, 2, 7, 1, 6, 3];
            let current = handle.check_live(&numbers.map(query));
            assert_eq!(current, numbers.map(|number| number % 2 == 0));
        });
    }

    #[test]
    fn first_shard_is_notified_last_and_an_exited_driver_is_an_error() {
        let (handle, _stop, requests) = handle();
        let order = std::sync::Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            for (shard, mut requests) in requests.into_iter().enumerate() {
                let order = &order;
                scope.spawn(move || {
                    let Some(MaintenanceRequest::Notify(_, response)) = requests.blocking_recv() else {
                        panic!("expected a notification")
                    };
                    order.lock().unwrap().push(shard);
                    response.send(()).unwrap();
                });
            }
            assert!(handle.notify(&Input::Tick).is_ok());
        });
        assert_eq!(*order.lock().unwrap(), [1, 0]);
        assert!(handle.notify(&Input::Tick).is_err() && handle.check_live(&[query(1)]).is_empty());
    }
}
