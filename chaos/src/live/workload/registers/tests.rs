//! A register on three replicas in one thread: the judge must accept whatever it does, and notice when it is broken.

use super::dot_checker;
use super::register::{Kind, Quorum, Read, Register, Supersedes, Write, WriteStatus};
use super::value_checker::{Disks, check};
use dunlin::base::Random;
use dunlin::causal::{Actor, Dot};
use dunlin_sim::WriteId;
use std::collections::BTreeSet;

/// What is wrong with the toy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// Replicas hand on values without what they had superseded.
    ForgetsSuperseded,
    /// What is answered as not written is written all the same.
    WritesRefused,
    /// One replica takes no writes of others.
    DropsWrites,
    /// At the end a value is gone everywhere.
    LosesValue,
}

#[derive(Debug, Clone, Default)]
struct Replica {
    live: BTreeSet<WriteId>,
    superseded: BTreeSet<WriteId>,
}

impl Replica {
    fn merge(&mut self, other: &Replica, fault: Fault) {
        if fault != Fault::ForgetsSuperseded {
            self.superseded.extend(&other.superseded);
        }
        self.live.extend(&other.live);
        self.live.retain(|write| !self.superseded.contains(write));
    }
}

/// What a client was shown, and what it thereby knows.
type Context = (Vec<WriteId>, BTreeSet<WriteId>);

struct ModelRegister {
    random: Random,
    fault: Fault,
    /// The share of strict requests.
    strict: f64,
    replicas: [Replica; 3],
    contexts: Vec<Context>,
    /// Writes that nobody waits for any more, and that are still to happen: a paused node has them.
    late: Vec<(WriteId, Option<Context>)>,
    register: Register,
    moment: u64,
}

impl ModelRegister {
    /// What the judge of values and the exact one find.
    fn run(seed: u64, fault: Fault) -> (Vec<super::value_checker::Violation>, Vec<dot_checker::Violation>) {
        let (random, replicas) = (Random::from_seed(seed), Default::default());
        let (contexts, late, register, moment) = (Vec::new(), Vec::new(), Register::default(), 0);
        let strict = (seed % 3) as f64 / 2.0;
        let mut toy = ModelRegister { random, fault, strict, replicas, contexts, late, register, moment };
        for _ in 0..60 {
            toy.step();
        }
        toy.end();
        (check(&toy.register, Disks::Intact), dot_checker::check(&toy.register))
    }

    fn step(&mut self) {
        let quorum = if self.random.chance(self.strict) { Quorum::Strict } else { Quorum::Sloppy };
        self.moment += 2;
        match self.random.below(6) {
            0 => self.anti_entropy(),
            1 => self.catch_up(),
            2 | 3 => self.read(quorum),
            _ => self.write(quorum),
        }
    }

    /// A strict quorum, or anybody; they are asked, or written to.
    fn pick_replicas(&mut self, quorum: Quorum) -> Vec<usize> {
        let mut some = vec![0, 1, 2];
        self.random.shuffle(&mut some);
        some.truncate(if quorum == Quorum::Strict { 2 } else { 1 });
        some
    }

    fn view(&mut self, quorum: Quorum) -> Replica {
        let mut view = Replica::default();
        for replica in self.pick_replicas(quorum) {
            view.merge(&self.replicas[replica], Fault::None);
        }
        view
    }

    fn anti_entropy(&mut self) {
        let (from, to) = (self.random.below(3) as usize, self.random.below(3) as usize);
        let other = self.replicas[from].clone();
        self.replicas[to].merge(&other, self.fault);
    }

    fn read(&mut self, quorum: Quorum) {
        let view = self.view(quorum);
        let shown: Vec<WriteId> = view.live.iter().copied().collect();
        self.register.lineage.dots.extend(shown.iter().map(|id| (*id, [dot_of(id)].into())));
        self.register.reads.push(Read { quorum, began: self.moment, ended: self.moment + 1, shown: shown.clone() });
        self.contexts.push((shown, view.live.union(&view.superseded).copied().collect()));
    }

    fn write(&mut self, quorum: Quorum) {
        let (id, kind) = (WriteId(self.register.writes.len() as u32), self.random.below(3));
        let kind = if kind == 0 { Kind::Delete } else { Kind::Put };
        // An old context as well as a fresh one.
        let context = self.random.pick(&self.contexts).cloned().filter(|_| id.0 % 2 == 0);
        let over = context.as_ref().map_or(Supersedes::Anything, |(shown, _)| Supersedes::Exactly(shown.clone()));
        // Few in doubt, as in truth: a plain delete that may still happen excuses much.
        let (end, holders) = match self.random.below(50) {
            0..5 if self.fault == Fault::WritesRefused => (WriteStatus::NotWritten, self.pick_replicas(quorum)),
            0..5 => (WriteStatus::NotWritten, Vec::new()),
            5 => {
                self.late.push((id, context.clone()));
                (WriteStatus::Unknown, Vec::new())
            }
            _ => (WriteStatus::Acknowledged(self.moment + 1), self.pick_replicas(quorum)),
        };
        self.register.writes.push(Write { kind, supersedes: over, quorum, began: self.moment, status: end });
        self.apply_write(id, context, quorum, holders);
    }

    /// A write in doubt happens, if there is one, long after whoever asked for it has given up.
    fn catch_up(&mut self) {
        let Some((id, context)) = self.late.pop() else { return };
        let holders = self.pick_replicas(Quorum::Sloppy);
        self.apply_write(id, context, Quorum::Sloppy, holders);
    }

    /// These replicas get a write, over what its context covers, or else over what is seen now.
    fn apply_write(&mut self, id: WriteId, context: Option<Context>, quorum: Quorum, mut holders: Vec<usize>) {
        let is_told = context.is_some() || matches!(self.register.write(id).status, WriteStatus::Acknowledged(_));
        let superseded: BTreeSet<WriteId> = context.map(|(_, known)| known).unwrap_or_else(|| {
            let view = self.view(quorum);
            view.live.union(&view.superseded).copied().collect()
        });
        if is_told {
            self.register.lineage.contexts.insert(id, superseded.iter().map(dot_of).collect());
        }
        let is_put = self.register.write(id).kind == Kind::Put;
        let written = Replica { live: is_put.then_some(id).into_iter().collect(), superseded };
        holders.retain(|holder| *holder != 0 || self.fault != Fault::DropsWrites);
        holders.into_iter().for_each(|holder| self.replicas[holder].merge(&written, Fault::None));
    }

    /// Replicas become equal, and are read.
    fn end(&mut self) {
        let mut all = Replica::default();
        self.replicas.iter().for_each(|replica| all.merge(replica, self.fault));
        if self.fault == Fault::LosesValue {
            all.live.pop_first();
        }
        self.replicas = [(); 3].map(|()| all.clone());
        for _ in 0..3 {
            self.moment += 2;
            self.read(Quorum::All);
        }
    }
}

fn dot_of(id: &WriteId) -> Dot {
    Dot { actor: Actor(1), counter: u64::from(id.0) + 1 }
}

#[test]
fn a_register_that_keeps_its_promises_is_never_blamed() {
    for seed in 0..500 {
        assert_eq!(ModelRegister::run(seed, Fault::None), (vec![], vec![]), "seed {seed}");
    }
}

#[test]
fn a_register_that_breaks_one_is_noticed() {
    for fault in [Fault::ForgetsSuperseded, Fault::WritesRefused, Fault::DropsWrites, Fault::LosesValue] {
        assert!((0..100).any(|seed| !ModelRegister::run(seed, fault).0.is_empty()), "{fault:?} went unnoticed");
    }
    for fault in [Fault::ForgetsSuperseded, Fault::DropsWrites, Fault::LosesValue] {
        assert!((0..100).any(|seed| !ModelRegister::run(seed, fault).1.is_empty()), "{fault:?} went unnoticed in dots");
    }
}
