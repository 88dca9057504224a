//! Requests on their way: from a client to a node, and the answer back to whoever judges it.

use super::checkers::{RequestStatus, check_durable};
use super::outcomes::outcome_name;
use super::workload::{ClientRequest, HARNESS};
use super::world::{ANSWER_MARGIN, Happening, Phase, World};
use dunlin_core::base::Key;
use dunlin_core::node::Input;
use dunlin_core::replication::{Command, ListCommand, Outcome};
use std::time::Duration;

impl World {
    /// A client's turn: it asks a running node for something.
    pub(super) fn client(&mut self, client: usize) {
        if self.workload.remaining == 0 || self.phase == Phase::Calm {
            return;
        }
        let up: Vec<usize> = (0..self.swarm.nodes).filter(|node| self.stations[*node].running.is_some()).collect();
        match self.random.pick(&up).copied() {
            Some(node) => {
                let request = self.new_request();
                match self.workload.next(client, request, self.now) {
                    ClientRequest::Command(command) => self.command(node, request, command),
                    ClientRequest::List(command) => self.list(node, request, command),
                }
            }
            None => self.after(Duration::from_millis(100), Happening::Client { client }),
        }
    }

    pub(super) fn new_request(&mut self) -> u64 {
        self.next_request += 1;
        self.next_request
    }

    /// Sends a command to a running node.
    pub(super) fn command(&mut self, node: usize, request: u64, command: Command) {
        let timeout_ms = command.options.timeout_ms;
        self.put(node, request, timeout_ms, Input::Command { request, command });
    }

    fn list(&mut self, node: usize, request: u64, command: ListCommand) {
        let timeout_ms = command.options.timeout_ms;
        self.put(node, request, timeout_ms, Input::List { request, command });
    }

    fn put(&mut self, node: usize, request: u64, timeout_ms: u64, asked: Input) {
        let patience = Duration::from_millis(timeout_ms) + ANSWER_MARGIN;
        let arrival = self.now.max(self.stations[node].paused_until);
        self.requests.sent(request, node, arrival + patience);
        let write = self.workload.write_of(request).map_or(u64::MAX, |write| u64::from(write.0));
        self.note(node, "command", request, write);
        self.schedule(arrival + patience, Happening::Overdue { request });
        let boot = self.stations[node].boot;
        self.after(Duration::ZERO, Happening::Ask { node, boot, asked: Box::new(asked) });
    }

    /// A node answers: every promise that can be judged by that is.
    pub(super) fn answer(&mut self, node: usize, request: u64, outcome: Outcome) {
        self.note(node, outcome_name(&outcome), request, 0);
        self.tally.count(&format!("answer: {}", outcome_name(&outcome)));
        if let Some(broken) = self.requests.responded(request, node) {
            self.broken.push(broken);
            return;
        }
        if let (Outcome::Written(written), Some(key)) = (&outcome, self.workload.key_of(request)) {
            let durable_on = self.copies.count(self.layout.partitioning.of(key), &written.live);
            self.broken.extend(durable_on.and_then(|nodes| check_durable(written.acks, nodes)));
        }
        // Nobody but the harness itself asks any more.
        if self.phase == Phase::Calm || self.workload.remaining == 0 {
            self.last_answers.insert(request, outcome.clone());
        }
        let on_disks = |key: &Key| {
            let partition = self.layout.partitioning.of(key);
            let states = self.stations.iter().map(|station| station.stored_states(partition, key));
            states.collect::<Option<Vec<_>>>().map(|states| states.concat())
        };
        let (client, broken) = self.workload.check_response(request, outcome, self.now, &on_disks);
        self.broken.extend(broken);
        if let Some(client) = client.filter(|client| *client != HARNESS) {
            self.go_on(client);
        }
    }

    /// A client thinks, then asks again.
    pub(super) fn go_on(&mut self, client: usize) {
        let delay = self.up_to(self.swarm.think_time);
        self.after(delay, Happening::Client { client });
    }

    pub(super) fn overdue(&mut self, request: u64) {
        match self.requests.status(request, self.now) {
            RequestStatus::Finished => {}
            RequestStatus::Extended(at) => self.schedule(at, Happening::Overdue { request }),
            RequestStatus::Overdue(broken) => self.broken.push(broken),
        }
    }
}
