//! Derives from the disks of the survivors which writes a forced change must keep.

use super::copies::eventual;
use super::strong_keys::value_in;
use crate::checkers::{Lineage, ValueId, covers};
use crate::node::Nodes;
use crate::oracle::{Oracle, Remains, WriteId, WriteKind};
use dunlin_model::base::{Key, NodeId};
use dunlin_model::causal::{Dot, Outline};
use dunlin_model::register::{KeyChange, Register, Stamp, TransactionRecord, revision_dot};
use dunlin_model::ring::PartitionId;
use std::collections::{BTreeMap, BTreeSet};

/// The durable states of one key on the living nodes.
pub(super) struct SurvivingStates {
    objects: Vec<Outline>,
    hints: Vec<Outline>,
    /// Whether at least half of the owners are alive, so that every majority includes one of them.
    meets_every_majority: bool,
}

/// The revisions and values of each strong key in all registers that any node has accepted, chosen or not.
#[derive(Default)]
pub(super) struct AcceptedWrites {
    /// Includes the decisions of transactions.
    all: BTreeMap<Key, BTreeSet<(u64, ValueId)>>,
    /// The acceptors of each register, by partition and stamp.
    acceptors: BTreeMap<(PartitionId, Stamp), BTreeSet<usize>>,
    /// The last revision of each key that was pending in a register that a quorum accepted.
    chosen: BTreeMap<Key, u64>,
}

impl SurvivingStates {
    pub(super) fn read(nodes: &Nodes, key: &Key) -> Self {
        let layout = nodes.newest_layout();
        let partition = layout.partitioning.of(key);
        let states_of =
            |node: usize| nodes[node].stored_states(partition, key).expect("the run injects no disk faults");
        let lacks = |target: NodeId, hint: &Outline| {
            let stored = nodes.index_of(target).and_then(|node| states_of(node).into_iter().next());
            stored.is_none_or(|stored| eventual(&hint.context).dots().any(|dot| !covers(&stored.outline.context, dot)))
        };
        let mut objects = Vec::new();
        let mut hints = Vec::new();
        for node in nodes.living() {
            let mut states = states_of(node);
            for hint in states.split_off(1) {
                // Otherwise the acknowledgements may be in flight, and the node rightly deletes the hint when they arrive.
                if hint.targets.iter().any(|target| lacks(*target, &hint.outline)) {
                    hints.push(hint.outline);
                }
            }
            if layout.is_primary(partition, nodes[node].id()) {
                objects.extend(states.into_iter().map(|state| state.outline));
            }
        }
        let meets_every_majority = 2 * objects.len() >= layout.copies();
        Self { objects, hints, meets_every_majority }
    }

    /// Returns where the effect of a write of an eventual key is still stored.
    pub(super) fn remains_of(&self, oracle: &Oracle, lineage: &Lineage, id: WriteId) -> Remains {
        let has_effect = |state: &Outline| match oracle.write(id).kind {
            WriteKind::Put => lineage.dots.get(&id).is_some_and(|dot| covers(&state.context, *dot)),
            // Responses do not reveal the dot of a delete.
            WriteKind::Delete => lineage.superseded.iter().any(|(by, deleted)| {
                // Revisions are too many to list, so only those of live versions are compared.
                let has_victim = state.versions.iter().any(|version| covers(&deleted.context, version.dot));
                *by == id && !has_victim && eventual(&deleted.context).dots().all(|dot| supersedes(state, dot))
            }),
        };
        if self.objects.iter().any(has_effect) {
            Remains::OnReplica
        } else if self.hints.iter().any(has_effect) {
            Remains::InHint
        } else {
            Remains::Nowhere
        }
    }

    fn is_superseded(&self, dot: Dot) -> bool {
        self.objects.iter().any(|state| supersedes(state, dot))
    }
}

impl AcceptedWrites {
    pub(super) fn record(&mut self, node: usize, partition: PartitionId, register: &Register) {
        let acceptors = self.acceptors.entry((partition, register.head.stamp)).or_default();
        acceptors.insert(node);
        let is_chosen = acceptors.len() >= register.head.quorum();
        for (key, write) in &register.pending {
            if let Some(change) = &write.change {
                self.insert(key, change);
                if is_chosen {
                    let last = self.chosen.entry(key.clone()).or_default();
                    *last = change.revision.max(*last);
                }
            }
        }
        for record in register.records.values() {
            let TransactionRecord::Decided(decision) = record else { continue };
            for (key, change) in decision {
                if let Some(change) = change {
                    self.insert(key, change);
                }
            }
        }
    }

    fn insert(&mut self, key: &Key, change: &KeyChange) {
        let value = change.content.as_ref().map(|content| value_in(&content.value));
        self.all.entry(key.clone()).or_default().insert((change.revision, value));
    }

    pub(super) fn of(&self, key: &Key) -> BTreeSet<(u64, ValueId)> {
        self.all.get(key).cloned().unwrap_or_default()
    }

    /// Returns the values with which a strong key may continue: the newest that a survivor has stored, or a later one.
    ///
    /// If the survivors meet every majority, they must also keep the last chosen revision, even if none has stored it.
    pub(super) fn recoverable(&self, key: &Key, states: &SurvivingStates) -> BTreeSet<ValueId> {
        let chosen = self.chosen.get(key).copied().unwrap_or(0);
        let oldest = if states.meets_every_majority { chosen } else { 0 };
        let mut values = BTreeSet::new();
        for (revision, value) in self.all.get(key).into_iter().flatten() {
            if *revision >= oldest && !states.is_superseded(revision_dot(*revision)) {
                values.insert(*value);
            }
        }
        let mut versions = states.objects.iter().flat_map(|state| &state.versions);
        let is_absent = versions.all(|version| states.is_superseded(version.dot));
        if is_absent && (oldest == 0 || states.is_superseded(revision_dot(oldest))) {
            values.insert(None);
        }
        values
    }
}

fn supersedes(state: &Outline, dot: Dot) -> bool {
    covers(&state.context, dot) && !state.has(dot)
}
