//! Runs the `async` code of large values as a client of a simulated node.

use crate::checkers::{Property, Violation};
use crate::engine::{Context, poll_until_idle};
use crate::node::{Nodes, SimNode};
use crate::workload::bulk::{Call, ClusterIo, NodeIo};
use dunlin_core::replication::{Failure, Outcome};
use dunlin_model::base::Random;
use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

/// What a task asks of the simulator.
pub(super) enum Output {
    /// A call and its number.
    Call(u64, Call),
    Count(&'static str),
    Violation(Violation),
    /// A visible value lacks a chunk, or an upload was written twice. That is a violation unless too many disks were lost.
    Corrupt(String),
    /// An audit has ended. Holds the first leak that it found, or the reason why it could not finish.
    Audited(Option<String>),
}

/// A task's node, and its results.
#[derive(Clone)]
pub(super) struct TaskIo {
    pub(super) node: NodeIo,
    outputs: Rc<RefCell<Vec<Output>>>,
}

pub(super) type Job = Pin<Box<dyn Future<Output = ()>>>;

/// A job and its environment.
pub(super) struct Task {
    io: TaskIo,
    job: Job,
}

impl Task {
    pub(super) fn new(node: &SimNode, random: Random, job: impl FnOnce(TaskIo) -> Job) -> Task {
        let io = TaskIo { node: ClusterIo::new(random).connect((node.index(), node.boot())), outputs: Rc::default() };
        Task { job: job(io.clone()), io }
    }

    /// Ends a call. A sleep has no outcome.
    pub(super) fn end_call(&self, number: u64, outcome: Option<Outcome>) {
        self.io.node.cluster().mailbox().deliver(number, outcome.unwrap_or(Outcome::Failed(Failure::NotReady)));
    }

    /// Polls the job until it waits or ends.
    pub(super) fn run(&mut self, cx: &Context, nodes: &Nodes) -> (Poll<()>, Vec<Output>) {
        let cluster = self.io.node.cluster();
        cluster.update(cx, nodes, &[]);
        let state = poll_until_idle(self.job.as_mut());
        let mut outputs = self.io.outputs.take();
        outputs.extend(cluster.mailbox().take_unsent().into_iter().map(|(number, call)| Output::Call(number, call)));
        (state, outputs)
    }
}

impl TaskIo {
    pub(super) fn output(&self, output: Output) {
        self.outputs.borrow_mut().push(output);
    }

    pub(super) fn fail(&self, detail: String) {
        self.output(Output::Violation(Violation::new(Property::WholeValues, detail)));
    }

    /// Returns a random number below `bound`.
    pub(super) fn below(&self, bound: u64) -> u64 {
        self.node.cluster().below(bound)
    }

    pub(super) fn chance(&self, probability: f64) -> bool {
        self.node.cluster().chance(probability)
    }
}
