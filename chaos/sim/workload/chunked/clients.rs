//! Starts the tasks, and connects their calls to the simulated nodes.

use super::jobs;
use super::task::{Job, Output, Task, TaskIo};
use crate::checkers::Property;
use crate::config::ChunkedWorkload;
use crate::engine::{Context, Event, Phase, ProcessEvent};
use crate::node::{Nodes, SimNode};
use crate::workload::bulk::Call;
use dunlin_core::node::Input;
use dunlin_core::replication::Outcome;
use dunlin_model::base::{Key, Random};
use std::collections::BTreeMap;
use std::time::Duration;

/// The ids of calls start here, between the request ids of the other clients and those of the watchers.
const FIRST_CALL: u64 = 1 << 40;

/// The number of uploads, reads and overwrites in a run.
const REQUESTS: usize = 30;

/// The keys. The last one is strong, and is used only in runs with a strong namespace.
const KEYS: [&str; 3] = ["chunked/a", "chunked/a/b", "strong/chunked/c"];

/// Returns whether a request id belongs to these clients.
pub(crate) fn is_call(request: u64) -> bool {
    request >= FIRST_CALL
}

/// Returns whether a key belongs to these clients.
pub(crate) fn is_key(key: &Key) -> bool {
    KEYS.iter().any(|name| name.as_bytes() == key.as_bytes())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Client,
    Collector,
    Auditor,
}

/// The tasks on all nodes.
pub(crate) struct ChunkedClients {
    settings: ChunkedWorkload,
    random: Random,
    /// Each task with its node and role, by id.
    tasks: BTreeMap<u64, (usize, Role, Task)>,
    /// Each open call with its task, its number there and, once the node has responded, its outcome.
    calls: BTreeMap<u64, (u64, u64, Option<Outcome>)>,
    last_id: u64,
    requests: usize,
    disk_losses: usize,
    /// What the last audit has found, or `None` once one has passed.
    finding: Option<String>,
}

impl ChunkedClients {
    pub(crate) fn new(settings: ChunkedWorkload, random: Random) -> Self {
        let tasks = BTreeMap::new();
        let calls = BTreeMap::new();
        let finding = Some("the clients have not finished".into());
        Self { settings, random, tasks, calls, last_id: FIRST_CALL, requests: 0, disk_losses: 0, finding }
    }

    /// Sets the number of disks that have lost data so far.
    pub(crate) fn with_losses(&mut self, disk_losses: usize) -> &mut Self {
        self.disk_losses = disk_losses;
        self
    }

    /// Returns whether all requests have started.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.requests >= REQUESTS
    }

    /// Starts the collector of a new process, and another request if a client is free.
    pub(crate) fn start_tasks(&mut self, cx: &mut Context, nodes: &Nodes, node: usize) {
        let settings = self.settings;
        if !self.tasks.values().any(|(at, role, _)| (*at, *role) == (node, Role::Collector)) {
            self.spawn(cx, nodes, node, Role::Collector, |store| Box::pin(jobs::collect(store, settings.grace)));
        }
        let is_due = cx.phase() == Phase::Safety && !self.is_exhausted() && self.count(Role::Client) < settings.clients;
        if let Some(key) = self.random.pick(&keys(nodes)).filter(|_| is_due && nodes[node].is_running()).cloned() {
            self.requests += 1;
            self.spawn(cx, nodes, node, Role::Client, |store| Box::pin(jobs::request(store, settings, key)));
        }
    }

    /// Returns the last finding, or `None` if an audit has passed. Starts the next audit if no request is in progress.
    pub(crate) fn audit(&mut self, cx: &mut Context, nodes: &Nodes) -> Option<String> {
        if self.finding.is_some()
            && self.count(Role::Client) + self.count(Role::Auditor) == 0
            && let Some(node) = self.random.pick(&nodes.living()).copied()
        {
            self.spawn(cx, nodes, node, Role::Auditor, |store| Box::pin(jobs::audit(store, keys(nodes))));
        }
        self.finding.clone()
    }

    /// Passes a node's response to its task, in a separate event.
    pub(crate) fn on_outcome(&mut self, cx: &mut Context, node: usize, call: u64, outcome: Outcome) {
        if let Some((_, _, result)) = self.calls.get_mut(&call) {
            *result = Some(outcome);
            cx.after(Duration::ZERO, Event::Chunked { node, call });
        }
    }

    /// Ends a call, and runs its task.
    pub(crate) fn resume(&mut self, cx: &mut Context, nodes: &Nodes, call: u64) {
        if let Some((id, number, outcome)) = self.calls.remove(&call)
            && let Some((_, _, task)) = self.tasks.get(&id)
        {
            task.end_call(number, outcome);
            self.run(cx, nodes, id);
        }
    }

    /// Ends the tasks of a process that has exited.
    pub(crate) fn node_stopped(&mut self, node: usize) {
        self.tasks.retain(|_, (at, ..)| *at != node);
        self.calls.retain(|_, (task, ..)| self.tasks.contains_key(task));
    }

    fn count(&self, role: Role) -> usize {
        self.tasks.values().filter(|(_, of, _)| *of == role).count()
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn spawn(&mut self, cx: &mut Context, nodes: &Nodes, node: usize, role: Role, job: impl FnOnce(TaskIo) -> Job) {
        if nodes[node].control().is_none() {
            return;
        }
        let id = self.next_id();
        let task = Task::new(&nodes[node], self.random.fork(), job);
        self.tasks.insert(id, (node, role, task));
        self.run(cx, nodes, id);
    }

    fn run(&mut self, cx: &mut Context, nodes: &Nodes, id: u64) {
        let Some((node, _, task)) = self.tasks.get_mut(&id) else { return };
        let node = &nodes[*node];
        let (state, outputs) = task.run(cx, nodes);
        if state.is_ready() {
            self.tasks.remove(&id);
        }
        for output in outputs {
            match output {
                Output::Call(number, call) => self.send(cx, node, id, number, call),
                Output::Count(name) => cx.count(name),
                Output::Violation(violation) => cx.report([violation]),
                Output::Corrupt(_) if self.disk_losses > cx.config().replicas / 2 => {
                    cx.count("chunked: lost with disks")
                }
                Output::Corrupt(detail) => cx.fail(Property::WholeValues, detail),
                Output::Audited(finding) => {
                    cx.count(if finding.is_none() { "chunked: audit passed" } else { "chunked: audit repeated" });
                    self.finding = finding;
                }
            }
        }
    }

    fn send(&mut self, cx: &mut Context, node: &SimNode, task: u64, number: u64, call: Call) {
        let request = self.next_id();
        self.calls.insert(request, (task, number, None));
        let input = match call {
            Call::Sleep(duration) => return cx.after(duration, Event::Chunked { node: node.index(), call: request }),
            Call::Request(_, sent) => Input::of_client(request, sent),
        };
        cx.record(node.index(), "request", request, task);
        node.after(cx, Duration::ZERO, ProcessEvent::Request(Box::new(input)));
    }
}

/// Returns the keys that may be used now. A strong namespace must be empty until all nodes know of it.
fn keys(nodes: &Nodes) -> Vec<Key> {
    let has_namespace = nodes.views().all(|(_, view)| view.layouts.oldest().has_had_strong_keys());
    let usable = KEYS.len() - usize::from(!has_namespace);
    KEYS[..usable].iter().map(|name| nodes.first_layout().place(Key::new(name).expect("the key is short"))).collect()
}
