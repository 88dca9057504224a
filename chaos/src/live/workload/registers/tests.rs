//! Tests the checkers against a single-threaded model of a register with three replicas. They must accept every history
//! of the correct model and detect each injected bug.

use super::dot_checker;
use super::register::{Kind, Quorum, Read, Register, Supersedes, Write, WriteStatus};
use super::value_checker::{Disks, check};
use dunlin_model::base::Random;
use dunlin_model::causal::{Actor, Dot};
use dunlin_sim::WriteId;
use std::collections::BTreeSet;

/// A bug injected into the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// Anti-entropy copies values without the set of writes they superseded.
    ForgetsSuperseded,
    /// Writes that are reported as not written take effect anyway.
    WritesRefused,
    /// One replica drops the writes sent to it.
    DropsWrites,
    /// One value disappears from all replicas before the final reads.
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

/// The values that a read returned, and all writes that its context covers.
type Context = (Vec<WriteId>, BTreeSet<WriteId>);

struct ModelRegister {
    random: Random,
    fault: Fault,
    /// Fraction of requests that use a strict quorum.
    strict: f64,
    replicas: [Replica; 3],
    contexts: Vec<Context>,
    /// Writes in doubt that may still take effect, as if a paused node held them.
    late: Vec<(WriteId, Option<Context>)>,
    register: Register,
    now: u64,
}

impl ModelRegister {
    /// Runs a random history and returns the violations found by the value checker and by the dot checker.
    fn run(seed: u64, fault: Fault) -> (Vec<super::value_checker::Violation>, Vec<dot_checker::Violation>) {
        let (random, replicas) = (Random::from_seed(seed), Default::default());
        let (contexts, late, register, now) = (Vec::new(), Vec::new(), Register::default(), 0);
        let strict = (seed % 3) as f64 / 2.0;
        let mut model = ModelRegister { random, fault, strict, replicas, contexts, late, register, now };
        for _ in 0..60 {
            model.step();
        }
        model.end();
        (check(&model.register, Disks::Intact), dot_checker::check(&model.register))
    }

    fn step(&mut self) {
        let quorum = if self.random.chance(self.strict) { Quorum::Strict } else { Quorum::Sloppy };
        self.now += 2;
        match self.random.below(6) {
            0 => self.anti_entropy(),
            1 => self.catch_up(),
            2 | 3 => self.read(quorum),
            _ => self.write(quorum),
        }
    }

    /// Picks two random replicas for a strict quorum, and one otherwise.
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
        self.register.reads.push(Read { quorum, began: self.now, ended: self.now + 1, shown: shown.clone() });
        self.contexts.push((shown, view.live.union(&view.superseded).copied().collect()));
    }

    fn write(&mut self, quorum: Quorum) {
        let (id, kind) = (WriteId(self.register.writes.len() as u32), self.random.below(3));
        let kind = if kind == 0 { Kind::Delete } else { Kind::Put };
        // The context may come from any earlier read, not only the latest.
        let context = self.random.pick(&self.contexts).cloned().filter(|_| id.0 % 2 == 0);
        let over = context.as_ref().map_or(Supersedes::Anything, |(shown, _)| Supersedes::Exactly(shown.clone()));
        // Keep writes in doubt rare, as in real runs: a plain delete in doubt excuses almost any missing value.
        let (end, holders) = match self.random.below(50) {
            0..5 if self.fault == Fault::WritesRefused => (WriteStatus::NotWritten, self.pick_replicas(quorum)),
            0..5 => (WriteStatus::NotWritten, Vec::new()),
            5 => {
                self.late.push((id, context.clone()));
                (WriteStatus::Unknown, Vec::new())
            }
            _ => (WriteStatus::Acknowledged(self.now + 1), self.pick_replicas(quorum)),
        };
        self.register.writes.push(Write { kind, supersedes: over, quorum, began: self.now, status: end });
        self.apply_write(id, context, quorum, holders);
    }

    /// Applies one write in doubt, if there is any, long after its client gave up.
    fn catch_up(&mut self) {
        let Some((id, context)) = self.late.pop() else { return };
        let holders = self.pick_replicas(Quorum::Sloppy);
        self.apply_write(id, context, Quorum::Sloppy, holders);
    }

    /// Applies a write to `holders`. It supersedes its context or, without one, the values visible now.
    fn apply_write(&mut self, id: WriteId, context: Option<Context>, quorum: Quorum, mut holders: Vec<usize>) {
        let context_is_known =
            context.is_some() || matches!(self.register.write(id).status, WriteStatus::Acknowledged(_));
        let superseded: BTreeSet<WriteId> = context.map(|(_, known)| known).unwrap_or_else(|| {
            let view = self.view(quorum);
            view.live.union(&view.superseded).copied().collect()
        });
        if context_is_known {
            self.register.lineage.contexts.insert(id, superseded.iter().map(dot_of).collect());
        }
        let is_put = self.register.write(id).kind == Kind::Put;
        let written = Replica { live: is_put.then_some(id).into_iter().collect(), superseded };
        holders.retain(|holder| *holder != 0 || self.fault != Fault::DropsWrites);
        holders.into_iter().for_each(|holder| self.replicas[holder].merge(&written, Fault::None));
    }

    /// Converges the replicas and performs the final reads.
    fn end(&mut self) {
        let mut all = Replica::default();
        self.replicas.iter().for_each(|replica| all.merge(replica, self.fault));
        if self.fault == Fault::LosesValue {
            all.live.pop_first();
        }
        self.replicas = [(); 3].map(|()| all.clone());
        for _ in 0..3 {
            self.now += 2;
            self.read(Quorum::All);
        }
    }
}

fn dot_of(id: &WriteId) -> Dot {
    Dot { actor: Actor(1), counter: u64::from(id.0) + 1 }
}

#[test]
fn checkers_accept_correct_model() {
    for seed in 0..500 {
        assert_eq!(ModelRegister::run(seed, Fault::None), (vec![], vec![]), "seed {seed}");
    }
}

#[test]
fn checkers_detect_each_injected_bug() {
    for fault in [Fault::ForgetsSuperseded, Fault::WritesRefused, Fault::DropsWrites, Fault::LosesValue] {
        assert!(
            (0..100).any(|seed| !ModelRegister::run(seed, fault).0.is_empty()),
            "the value checker missed {fault:?}"
        );
    }
    for fault in [Fault::ForgetsSuperseded, Fault::DropsWrites, Fault::LosesValue] {
        assert!((0..100).any(|seed| !ModelRegister::run(seed, fault).1.is_empty()), "the dot checker missed {fault:?}");
    }
}
