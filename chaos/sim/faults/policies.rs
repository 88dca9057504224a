//! Policies: operators who set and remove them, what each node keeps of them, and whether all agree in the end.

use super::checkers::Violation;
use super::world::{Happening, Phase, World};
use dunlin_core::node::{ControlInput, PolicyInput, PolicyReplicator};
use dunlin_core::policy::{Policies, PolicyError, PolicyVersion};
use dunlin_core::replication::Message;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Few, so that operators get in each other's way.
const NAMES: u64 = 6;

/// What a node has of the policies beside its process.
#[derive(Default)]
pub(super) struct PolicyShelf {
    /// On its disk.
    pub kept: Policies,
    /// On the way there; lost if the process ends before.
    pub saving: Option<Arc<Policies>>,
    /// In the last backup.
    pub backup: Policies,
    /// What it has told operators is done, by name, and was on its disk since.
    pub acknowledged: BTreeMap<String, PolicyVersion>,
}

impl World {
    /// A keeper that goes on from what the node's disk has.
    pub(super) fn policy_keeper(&mut self, node: usize) -> PolicyReplicator {
        let shelf = &mut self.stations[node].policies;
        shelf.saving = None;
        let random = self.layout_random.clone().fork();
        let nodes = self.layout.nodes.iter().map(|node| node.id);
        PolicyReplicator::new(self.layout.nodes[node].id, shelf.kept.clone(), random).with_initial_sync(nodes)
    }

    /// One operator's change, then the next some time later.
    pub(super) fn change_policy(&mut self) {
        let Some(mean) = self.swarm.policy_changes.filter(|_| self.phase == Phase::Storm) else { return };
        let node = self.layout_random.below(self.swarm.nodes as u64) as usize;
        let name = format!("name/{}", self.layout_random.below(NAMES));
        self.next_change += 1;
        let request = self.next_change;
        let value = self.layout_random.chance(0.7).then(|| request.to_string());
        self.note(node, "policy", request, u64::from(value.is_some()));
        self.control_later(node, ControlInput::Policies(PolicyInput::Write { request, name, value }));
        let delay = Duration::from_micros(self.layout_random.below(mean.as_micros() as u64 * 2 + 1));
        self.after(delay, Happening::ChangePolicy);
    }

    /// A peer's message about layouts or policies is for the control.
    pub(super) fn agree(&mut self, to: usize, from: usize, message: Message) {
        let from = self.layout.nodes[from].id;
        match message {
            Message::Layout(message) => self.control(to, ControlInput::Layout { from, message }),
            Message::Policy(message) => {
                self.control(to, ControlInput::Policies(PolicyInput::Message { from, message }));
            }
            _ => {}
        }
    }

    /// They reach the disk after a while; a node that ends before has never had them.
    pub(super) fn persist_policies(&mut self, node: usize, policies: Arc<Policies>) {
        self.stations[node].policies.saving = Some(policies);
        let (boot, delay) = (self.stations[node].boot, self.storage_delay(node));
        let input = Box::new(ControlInput::Policies(PolicyInput::Persisted));
        self.after(delay, Happening::Control { node, boot, input });
    }

    /// Before the process hears of it.
    pub(super) fn policies_durable(&mut self, node: usize) {
        let shelf = &mut self.stations[node].policies;
        if let Some(saved) = shelf.saving.take() {
            shelf.kept = Policies::clone(&saved);
        }
    }

    pub(super) fn policy_written(&mut self, node: usize, request: u64, result: Result<(), PolicyError>) {
        self.note(node, "policy written", request, 0);
        self.tally.count("policy: written");
        if let Err(error) = result {
            return self.breaks("few policies fit", error.to_string());
        }
        let shelf = &mut self.stations[node].policies;
        for number in 0..NAMES {
            let name = format!("name/{number}");
            if let Some(version) = shelf.kept.version(&name) {
                shelf.acknowledged.insert(name, version);
            }
        }
    }

    /// The disk is lost, and another has these instead. What nobody else had heard of is lost with it.
    pub(super) fn replace_policies(&mut self, node: usize, policies: Policies) {
        let shelf = &mut self.stations[node].policies;
        shelf.kept = policies;
        shelf.acknowledged.clear();
    }

    /// After faults end every node goes by the same policies, and by none older than it ever said.
    pub(super) fn unequal_policies(&self) -> Vec<Violation> {
        let running = self.stations.iter().filter_map(|station| {
            let control = station.running.as_ref()?.control.as_ref()?;
            Some((&**control.policies(), &station.policies.acknowledged, control.policies_synced()))
        });
        check_policies(&running.collect::<Vec<_>>())
    }
}

/// What each node goes by, what it has acknowledged, and whether it takes the one for all there is.
fn check_policies(nodes: &[(&Policies, &BTreeMap<String, PolicyVersion>, bool)]) -> Vec<Violation> {
    let broken = |what: String| Violation { property: "P4 converges", detail: what };
    let Some((first, ..)) = nodes.first() else { return Vec::new() };
    let mut found = Vec::new();
    // Where most nodes are gone for good, those that have just started have nobody to ask.
    let sure = nodes.iter().filter(|(.., has_compared)| *has_compared).count();
    if (1..nodes.len()).contains(&sure) {
        found.push(broken(format!("{sure} of {} running nodes know that they know all policies", nodes.len())));
    }
    for (number, (policies, acknowledged, _)) in nodes.iter().enumerate() {
        if policies != first {
            found.push(broken(format!("running node {number} has other policies: {policies:?} and {first:?}")));
        }
        for (name, version) in *acknowledged {
            if first.version(name).is_none_or(|kept| kept < *version) {
                found.push(broken(format!("running node {number} acknowledged {name} {version:?}: {first:?}")));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::base::{NodeId, WallTime};

    #[test]
    fn what_differs_and_what_came_back_is_reported() {
        let mut new = Policies::default();
        new.write(WallTime(1), NodeId(1), "a", Some("1".into())).unwrap();
        let old = new.clone();
        new.write(WallTime(2), NodeId(1), "a", None).unwrap();
        let said = BTreeMap::from([("a".to_owned(), new.version("a").unwrap())]);
        let nothing = BTreeMap::new();
        assert_eq!(check_policies(&[(&new, &said, true), (&new, &nothing, true)]), []);
        assert_eq!(check_policies(&[(&new, &nothing, true), (&old, &nothing, true)]).len(), 1);
        assert_eq!(check_policies(&[(&old, &said, true), (&old, &nothing, true)]).len(), 1);
        assert_eq!(check_policies(&[(&Policies::default(), &said, true)]).len(), 1);
        assert_eq!(check_policies(&[(&new, &said, false), (&new, &nothing, true)]).len(), 1);
    }
}
