//! Keepers with a post that loses, and disks that outlive them.

use super::{PolicyEffect, PolicyInput, PolicyReplicator};
use crate::base::{NodeId, Now, Random, Time, WallTime};
use crate::policy::Policies;
use crate::replication::PolicyMessage;
use std::collections::{BTreeSet, VecDeque};

struct Flock {
    keepers: Vec<PolicyReplicator>,
    disks: Vec<Policies>,
    now: Time,
    random: Random,
    loss: f64,
    sent: usize,
    answered: Vec<u64>,
    /// Who has said that it knows what there is, and what was on its disk then.
    compared: Vec<(usize, Policies)>,
}

impl Flock {
    fn new(nodes: usize, loss: f64) -> Self {
        let keeper = |node| PolicyReplicator::new(NodeId(node), Policies::default(), Random::from_seed(node));
        let (keepers, disks) = ((0..nodes as u64).map(keeper).collect(), vec![Policies::default(); nodes]);
        let random = Random::from_seed(9);
        let (answered, compared) = (Vec::new(), Vec::new());
        let mut flock = Self { keepers, disks, now: Time(1), random, loss, sent: 0, answered, compared };
        (0..nodes).for_each(|node| flock.meet(node));
        flock
    }

    fn meet(&mut self, node: usize) {
        let everyone: BTreeSet<NodeId> = (0..self.keepers.len() as u64).map(NodeId).collect();
        self.tell(node, PolicyInput::Peers(everyone));
    }

    /// Hands over an input and lets all talk until they fall silent.
    fn tell(&mut self, node: usize, input: PolicyInput) {
        let mut post = VecDeque::from([(node, input)]);
        while let Some((node, input)) = post.pop_front() {
            let mut effects = Vec::new();
            let now = Now { time: self.now, wall: WallTime(self.now.0 / 1_000) };
            self.keepers[node].handle(now, input, &mut effects);
            for effect in effects {
                match effect {
                    PolicyEffect::Send { to, message } => {
                        for to in to {
                            self.sent += 1;
                            assert!(self.sent < 100_000, "they chase each other");
                            let (from, message) = (NodeId(node as u64), message.clone());
                            if !self.random.chance(self.loss) {
                                post.push_back((to.0 as usize, PolicyInput::Message { from, message }));
                            }
                        }
                    }
                    PolicyEffect::Persist(policies) => {
                        self.disks[node] = Policies::clone(&policies);
                        post.push_back((node, PolicyInput::Persisted));
                    }
                    PolicyEffect::Publish(policies) => assert_eq!(*policies, self.disks[node], "only what is durable"),
                    PolicyEffect::Synced => self.compared.push((node, self.disks[node].clone())),
                    PolicyEffect::Written { request, result } => {
                        result.unwrap();
                        self.answered.push(request);
                    }
                }
            }
        }
    }

    fn write(&mut self, node: usize, name: &str, value: Option<&str>) {
        let request = self.answered.len() as u64;
        self.tell(node, PolicyInput::Write { request, name: name.into(), value: value.map(str::to_owned) });
        assert_eq!(self.answered.last(), Some(&request));
    }

    fn restart(&mut self, node: usize) {
        let seed = self.random.u64();
        let everyone = (0..self.keepers.len() as u64).map(NodeId);
        self.keepers[node] =
            PolicyReplicator::new(NodeId(node as u64), self.disks[node].clone(), Random::from_seed(seed))
                .with_initial_sync(everyone);
        self.meet(node);
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.now.0 += 100_000;
            (0..self.keepers.len()).for_each(|node| self.tell(node, PolicyInput::Tick));
        }
    }

    fn values(&self, name: &str) -> Vec<Option<&str>> {
        self.keepers.iter().map(|keeper| keeper.policies().get(name)).collect()
    }
}

#[test]
fn a_write_reaches_everyone_at_once() {
    let mut flock = Flock::new(40, 0.0);
    flock.write(3, "user/a", Some("1"));
    assert_eq!(flock.values("user/a"), vec![Some("1"); 40]);
    flock.write(17, "user/a", None);
    assert_eq!(flock.values("user/a"), vec![None; 40]);
}

#[test]
fn lost_messages_are_made_good() {
    let mut flock = Flock::new(9, 0.7);
    for number in 0..20 {
        flock.write(number % 9, &format!("token/{}", number % 7), (number % 3 > 0).then_some("x"));
    }
    flock.pass(60);
    let hashes: BTreeSet<u64> = flock.keepers.iter().map(|keeper| keeper.policies().hash()).collect();
    assert_eq!(hashes.len(), 1);
}

#[test]
fn a_node_that_was_away_brings_nothing_back_and_learns() {
    let mut flock = Flock::new(3, 0.0);
    flock.write(0, "token/a", Some("x"));
    let old = flock.disks[2].clone();
    flock.write(0, "token/a", None);
    flock.write(1, "token/b", Some("y"));
    flock.disks[2] = old;
    flock.restart(2);
    assert_eq!(flock.values("token/a"), [None; 3]);
    assert_eq!(flock.values("token/b"), [Some("y"); 3]);
}

#[test]
fn whoever_starts_knows_what_was_agreed_on_before_it_says_so() {
    for loss in [0.0, 0.6] {
        let mut flock = Flock::new(5, loss);
        flock.write(0, "user/a", Some("1"));
        flock.pass(30);
        for node in [3, 4] {
            flock.disks[node] = Policies::default();
            // The others do not notice: nobody greets it.
            flock.restart(node);
        }
        flock.pass(60);
        let said: Vec<(usize, Option<&str>)> =
            flock.compared.iter().map(|(node, disk)| (*node, disk.get("user/a"))).collect();
        assert!(said.len() == 2 && said.iter().all(|(_, known)| *known == Some("1")), "{said:?}");
    }
}

#[test]
fn those_who_start_together_know_at_once_that_there_is_nothing() {
    let mut flock = Flock::new(3, 0.0);
    (0..3).for_each(|node| flock.restart(node));
    (0..3).for_each(|node| flock.meet(node));
    let mut compared: Vec<usize> = flock.compared.iter().map(|(node, _)| *node).collect();
    compared.sort_unstable();
    assert_eq!(compared, [0, 1, 2]);
    let sent = flock.sent;
    flock.pass(10);
    assert_eq!(flock.sent, sent);
}

#[test]
fn without_policies_nobody_says_anything() {
    let mut flock = Flock::new(5, 0.0);
    flock.pass(10);
    assert_eq!(flock.sent, 0);
}

#[test]
fn with_equal_ones_there_is_a_digest_a_second() {
    let mut flock = Flock::new(3, 0.0);
    flock.write(0, "user/a", Some("1"));
    let before = flock.sent;
    flock.pass(100);
    assert!((270..330).contains(&(flock.sent - before)), "{}", flock.sent - before);
}

#[test]
fn nothing_is_said_before_it_is_durable() {
    let mut keeper = PolicyReplicator::new(NodeId(1), Policies::default(), Random::from_seed(1));
    let mut effects = Vec::new();
    let mut handle = |input| {
        keeper.handle(Now { time: Time(1), wall: WallTime(1) }, input, &mut effects);
        (std::mem::take(&mut effects), keeper.policies().get("a").is_some())
    };
    handle(PolicyInput::Peers([NodeId(1), NodeId(2)].into()));
    let (asked, in_force) = handle(PolicyInput::Write { request: 5, name: "a".into(), value: Some("1".into()) });
    assert!(matches!(asked[..], [PolicyEffect::Persist(_)]) && !in_force, "{asked:?}");
    let (meanwhile, _) = handle(PolicyInput::Message { from: NodeId(2), message: PolicyMessage::Digest(7) });
    let [PolicyEffect::Send { message: PolicyMessage::Document(told), .. }] = &meanwhile[..] else {
        panic!("{meanwhile:?}");
    };
    assert_eq!(told.get("a"), None);
    let (done, in_force) = handle(PolicyInput::Persisted);
    assert!(in_force && done.contains(&PolicyEffect::Written { request: 5, result: Ok(()) }), "{done:?}");
}
