//! The interface between a node and the protocols that run as its clients, such as listings, watches and locks.
//!
//! Those protocols are `async` functions over a [`NodeClient`]. The service and the simulator each implement it once.

mod control;
mod idempotency;
mod long_poll;
mod read_window;

pub use control::{ControlClient, ControlStatus};
pub use idempotency::{unless_recorded, write_claimed};
pub use long_poll::LongPoll;
pub(crate) use read_window::{MAX_PAGE_BYTES, READ_CONCURRENCY, read_window};

use crate::control::View;
use crate::replication::{ChangesCommand, ClientRequest, Command, ListCommand, Outcome, StrongCommand};
use dunlin_model::base::{Now, Time};
use std::sync::Arc;
use std::time::Duration;

/// A client of one node. Its requests are not subject to access checks or quotas.
pub trait NodeClient: Clone + Send + Sync + 'static {
    /// Passes a request to the node, and returns its outcome. Several clients may share a read that starts after all of
    /// them have submitted it.
    fn submit(&self, request: ClientRequest) -> impl Future<Output = Outcome> + Send;

    /// Waits for `duration` of monotonic time.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send;

    /// Returns the monotonic time and the cluster time.
    fn now(&self) -> Now;

    /// Returns a random number.
    fn random(&self) -> u64;

    /// Returns the node's latest view.
    fn view(&self) -> Arc<View>;

    /// Waits until the monotonic `time`.
    fn sleep_until(&self, time: Time) -> impl Future<Output = ()> + Send {
        self.sleep(time.since(self.now().time))
    }

    /// Returns a random duration of at most `max`.
    fn random_duration(&self, max: Duration) -> Duration {
        max.mul_f64(self.random() as f64 / u64::MAX as f64)
    }

    /// Submits a read or write of one key.
    fn execute(&self, command: Command) -> impl Future<Output = Outcome> + Send {
        self.submit(ClientRequest::Command(command.into()))
    }

    /// Submits a request that needs the registers.
    fn execute_strong(&self, command: StrongCommand) -> impl Future<Output = Outcome> + Send {
        self.submit(ClientRequest::Strong(command.into()))
    }

    /// Submits a request for one page of the keys that the replicas have stored.
    fn list(&self, command: ListCommand) -> impl Future<Output = Outcome> + Send {
        self.submit(ClientRequest::List(command.into()))
    }

    /// Submits a request for the keys that have changed.
    fn changes(&self, command: ChangesCommand) -> impl Future<Output = Outcome> + Send {
        self.submit(ClientRequest::Changes(command.into()))
    }
}
