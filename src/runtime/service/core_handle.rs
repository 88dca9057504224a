//! The way to the node's core: commands in, outcomes out, and a picture of the cluster.

use crate::node::{Input, Sharding};
use crate::replication::{Command, Failure, ListCommand, Operation, Options, Outcome, Quorum};
use crate::runtime::telemetry::status::ClusterStatus;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};

/// Commands that may come in one turn of a shard's driver, which takes all of them: more than clients are usually connected.
/// Further ones are shed (503).
pub const REQUEST_QUEUE_CAPACITY: usize = 16_384;

/// How long beyond its own time-out a command is waited for. The core answers in time whatever
/// happens to the cluster; this is for a process whose driver hangs, on a disk or on a debugger.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);

/// What a client asks of the core.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientRequest {
    /// Something about one key.
    Command(Command),
    /// A page of keys.
    List(ListCommand),
}

/// What is asked and where its outcome goes.
pub type CoreRequest = (ClientRequest, oneshot::Sender<Outcome>);

/// A handle of the core. Cheap to clone.
#[derive(Debug, Clone)]
pub struct CoreHandle {
    /// By shard.
    commands: Arc<[mpsc::Sender<CoreRequest>]>,
    sharding: Sharding,
    status: watch::Receiver<Arc<ClusterStatus>>,
}

impl CoreHandle {
    /// A handle over the channels of one driver; `commands` is bounded, by [`COMMAND_QUEUE`] as a rule.
    pub fn new(commands: mpsc::Sender<CoreRequest>, status: watch::Receiver<Arc<ClusterStatus>>) -> CoreHandle {
        CoreHandle::sharded(vec![commands], Sharding::one(), status)
    }

    /// A handle over the channels of a driver for each shard, in their order.
    pub fn sharded(
        commands: Vec<mpsc::Sender<CoreRequest>>,
        sharding: Sharding,
        status: watch::Receiver<Arc<ClusterStatus>>,
    ) -> CoreHandle {
        CoreHandle { commands: commands.into(), sharding, status }
    }

    /// The cluster as this node sees it. All threads take one lock for it: not for the way of a usual request.
    pub fn status(&self) -> Arc<ClusterStatus> {
        self.status.borrow().clone()
    }

    /// A page of keys: [`Outcome::Listed`], or why not.
    pub async fn list(&self, command: ListCommand) -> Outcome {
        self.submit(0, ClientRequest::List(command), Self::read_lost).await
    }

    /// Runs a command. A full queue is `Overloaded` and a closed one `NotReady`: nothing was written.
    /// A command that was taken and never answered is in doubt.
    pub async fn execute(&self, command: Command) -> Outcome {
        // The core looks only at the quorum that it needs; whoever names an impossible one is told all the same.
        // Before the first status (0 replicas) the core alone decides.
        let impossible = |quorum| matches!(quorum, Quorum::Count(n) if (1..n.into()).contains(&self.replicas()));
        if impossible(command.options.r) || impossible(command.options.w) {
            return Outcome::Failed(Failure::QuorumTooLarge { replicas: self.replicas() });
        }
        let lost = match command.operation {
            Operation::Get => Self::read_lost,
            Operation::Write { .. } => Self::write_lost,
        };
        self.submit(self.sharding.of_key(&command.key), ClientRequest::Command(command), lost).await
    }

    async fn submit(&self, shard: usize, mut asked: ClientRequest, lost: fn(&Self, &Options) -> Failure) -> Outcome {
        let options = *asked.options_mut();
        let patience = Duration::from_millis(options.timeout_ms) + RESPONSE_GRACE;
        let (sender, receiver) = oneshot::channel();
        let Some(commands) = self.commands.get(shard) else { return Outcome::Failed(Failure::NotReady) };
        match commands.try_send((asked, sender)) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => return Outcome::Failed(Failure::Overloaded),
            Err(TrySendError::Closed(_)) => return Outcome::Failed(Failure::NotReady),
        }
        match tokio::time::timeout(patience, receiver).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => Outcome::Failed(lost(self, &options)),
        }
    }

    fn replicas(&self) -> usize {
        self.status.borrow().replicas
    }

    fn read_lost(&self, options: &Options) -> Failure {
        let replicas = self.replicas();
        Failure::ReadTimeout { required: options.r.of(replicas).unwrap_or(replicas), responses: 0 }
    }

    fn write_lost(&self, options: &Options) -> Failure {
        let replicas = self.replicas();
        Failure::OutcomeUnknown { required: options.w.of(replicas).unwrap_or(replicas), acks: 0, coordinator: None }
    }
}

impl ClientRequest {
    /// How it is to be done.
    pub fn options_mut(&mut self) -> &mut Options {
        match self {
            ClientRequest::Command(command) => &mut command.options,
            ClientRequest::List(command) => &mut command.options,
        }
    }

    /// As the node is told of it. The answer carries `request` back.
    pub fn into_input(self, request: u64) -> Input {
        match self {
            ClientRequest::Command(command) => Input::Command { request, command },
            ClientRequest::List(command) => Input::List { request, command },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Key;
    use crate::replication::{Condition, Options};

    fn delete() -> Command {
        let operation = Operation::Write { content: None, seen: None, condition: Condition::Always };
        Command { key: Key::new("k").unwrap(), operation, options: Options::default() }
    }

    fn handle() -> (CoreHandle, mpsc::Receiver<CoreRequest>) {
        let (commands, requests) = mpsc::channel(1);
        let status = ClusterStatus { replicas: 3, ..ClusterStatus::default() };
        let (_, status) = watch::channel(Arc::new(status));
        (CoreHandle::new(commands, status), requests)
    }

    fn run<F: Future>(future: F) -> F::Output {
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(future)
    }

    #[test]
    fn a_full_queue_sheds_and_a_closed_one_refuses() {
        run(async {
            let (core, mut requests) = handle();
            core.commands[0].try_send((ClientRequest::Command(delete()), oneshot::channel().0)).unwrap();
            assert_eq!(core.execute(delete()).await, Outcome::Failed(Failure::Overloaded));
            requests.close();
            assert_eq!(core.execute(delete()).await, Outcome::Failed(Failure::NotReady));
        });
    }

    #[test]
    fn a_write_taken_and_never_answered_is_in_doubt() {
        run(async {
            let (core, mut requests) = handle();
            let (outcome, ()) = tokio::join!(core.execute(delete()), async { drop(requests.recv().await) });
            assert_eq!(outcome, Outcome::Failed(Failure::OutcomeUnknown { required: 2, acks: 0, coordinator: None }));
        });
    }

    #[test]
    fn a_read_dropped_by_the_driver_is_a_time_out() {
        run(async {
            let (core, mut requests) = handle();
            let command = Command { operation: Operation::Get, ..delete() };
            let (outcome, ()) = tokio::join!(core.execute(command), async { drop(requests.recv().await) });
            assert_eq!(outcome, Outcome::Failed(Failure::ReadTimeout { required: 2, responses: 0 }));
        });
    }
}
