//! A simulated client that sends one request at a time.

use super::protocol::socket::Socket;
use super::protocol::{Outcome, Request, RequestError, Response};
use super::run::StageState;
use super::scheduler::{Scheduler, Ticket, Waited};
use super::workload::keys::{Distribution, Keys};
use super::workload::operation::Operation;
use super::workload::{StageRole, TransactionShape};
use rand::rngs::SmallRng;
use std::time::Duration;
use tokio::time::timeout;

/// Delay after a failure that leaves no open connection. It avoids flooding a node that is restarting.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// One of the benchmark's `--connections`. It opens one socket to each node that it sends requests to.
pub(super) struct Connection {
    index: usize,
    random: SmallRng,
    /// Indexed by node. Boxed because a socket includes its TLS state and is moved for each request.
    sockets: Vec<Option<Box<Socket>>>,
}

impl Connection {
    pub(super) fn new(index: usize, nodes: usize, random: SmallRng) -> Connection {
        let sockets = (0..nodes).map(|_| None).collect();
        Connection { index, random, sockets }
    }

    /// Sends requests until the stage ends.
    pub(super) async fn run(mut self, state: &StageState, scheduler: &Scheduler) -> Connection {
        while let Some(ticket) = scheduler.next().await {
            if ticket.waited == Waited::Connection {
                state.stats.borrow_mut().late(ticket.due.elapsed());
            }
            let operation = state.stage.mix.draw(&mut self.random);
            let keys =
                if operation.is_batched() && state.stage.role != StageRole::Prepare { state.load.batch } else { 1 };
            let response = if keys > 1 {
                self.batch(state, operation).await
            } else {
                let key = self.choose(state, operation, ticket);
                self.perform(state, operation, key).await
            };
            let outcome = response.map(|response| response.outcome);
            let failed = outcome.is_err();
            let latency = ticket.due.elapsed();
            if let Some(due) = scheduler.unix_time_of(ticket) {
                state.stats.borrow_mut().record_in_timeline(due, latency, &outcome);
            }
            // Rates and CPU time are per key. A miss or a failure counts once for a batch.
            state.stats.borrow_mut().record(operation, latency, outcome);
            for _ in (1..keys).filter(|_| !failed) {
                state.stats.borrow_mut().record(operation, latency, Ok(Outcome::Done));
            }
            if failed && self.sockets.iter().all(Option::is_none) {
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
        }
        self
    }

    fn choose(&mut self, state: &StageState, operation: Operation, ticket: Ticket) -> u64 {
        match (state.stage.role, operation) {
            (StageRole::Prepare, _) => ticket.number,
            (_, Operation::Insert | Operation::Create) => state.keys.borrow_mut().insert(),
            _ => state.keys.borrow().draw(&mut self.random),
        }
    }

    async fn perform(
        &mut self,
        state: &StageState,
        operation: Operation,
        number: u64,
    ) -> Result<Response, RequestError> {
        let key = &state.load.key(number);
        let value = state.values.draw(&mut self.random);
        let (read, counter);
        let request = match operation {
            Operation::Read => Request::Get { key },
            Operation::Update | Operation::Insert => Request::Put { key, value, version: None },
            Operation::Create => Request::Create { key, value },
            Operation::Delete => Request::Delete { key },
            Operation::ReadModifyWrite => {
                read = self.send(state, Request::Get { key }).await?;
                Request::Put { key, value, version: read.version.as_ref() }
            }
            Operation::Scan => return self.scan(state, key, number).await,
            Operation::Increment => {
                counter = state.load.counter_key(number);
                Request::Increment { key: &counter }
            }
            Operation::Transaction => return self.transaction(state).await,
        };
        self.send(state, request).await
    }

    async fn batch(&mut self, state: &StageState, operation: Operation) -> Result<Response, RequestError> {
        let keys = (0..state.load.batch).map(|_| state.load.key(state.keys.borrow().draw(&mut self.random)));
        let keys = Vec::from_iter(keys);
        let requests = keys.iter().map(|key| match operation {
            Operation::Read => Request::Get { key },
            Operation::Delete => Request::Delete { key },
            _ => Request::Put { key, value: state.values.draw(&mut self.random), version: None },
        });
        let requests = Vec::from_iter(requests);
        self.send(state, Request::Batch(&requests)).await
    }

    async fn scan(&mut self, state: &StageState, start: &str, number: u64) -> Result<Response, RequestError> {
        let limit = state.load.scan_length;
        let end = &state.load.key(number + u64::from(limit));
        let prepared = state.load.keys.saturating_sub(number).min(limit.into()) as usize;
        let expected = if state.stage.mix.has(Operation::Delete) { 0 } else { prepared };
        self.send(state, Request::Scan { prefix: &state.load.named_key("key"), start, end, limit, expected }).await
    }

    async fn transaction(&mut self, state: &StageState) -> Result<Response, RequestError> {
        let shape @ TransactionShape { compares, reads, among, .. } = state.stage.transaction;
        let choice = among.map_or_else(|| state.keys.borrow().clone(), |count| Keys::new(Distribution::Uniform, count));
        let numbers = choice.draw_distinct(compares.into(), shape.keys(), &mut self.random);
        let mut keys = numbers.into_iter().map(|number| state.load.key(number));
        let compares = &Vec::from_iter(keys.by_ref().take(compares.into()));
        let reads = &Vec::from_iter(keys.by_ref().take(reads.into()));
        let writes = &Vec::from_iter(keys.map(|key| (key, state.values.draw(&mut self.random))));
        self.send(state, Request::Transaction { compares, reads, writes }).await
    }

    /// Sends `request` once. If it receives no response, the next request reconnects.
    async fn send(&mut self, state: &StageState, request: Request<'_>) -> Result<Response, RequestError> {
        let index = state.target.node_for(self.index, request);
        let Some((slot, node)) = self.sockets.get_mut(index).zip(state.target.nodes.get(index)) else {
            return Err(RequestError::Connect(std::io::ErrorKind::NotFound.into()));
        };
        let mut socket = match slot.take().filter(|socket| socket.is_open()) {
            Some(socket) => socket,
            None => {
                let connected = timeout(state.load.timeout, state.target.connector.open(&node.url)).await;
                Box::new(connected.map_err(|_| RequestError::ConnectTimeout)?.map_err(RequestError::Connect)?)
            }
        };
        let responded = timeout(state.load.timeout, node.endpoint.send(&mut socket, request)).await;
        let result = responded.map_err(|_| RequestError::Timeout)?;
        if result.as_ref().err().is_none_or(RequestError::is_response) {
            *slot = Some(socket);
        }
        result
    }
}
