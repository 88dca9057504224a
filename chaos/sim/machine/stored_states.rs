//! Reads the durable state of a key from a simulated disk, even while a process is using the disk.

use crate::disk::SimDisk;
use dunlin_model::base::{Key, NodeId};
use dunlin_model::causal::{DotSet, Object, Outline};
use dunlin_model::ring::PartitionId;
use dunlin_store::{Body, OpenOptions, Opened, open};
use std::sync::Arc;

/// A key's object or one of its hints.
#[derive(Debug)]
pub struct StoredState {
    /// The state without its values.
    pub outline: Outline,
    /// The nodes that have not acknowledged the hint. Empty for the object.
    pub targets: Vec<NodeId>,
}

/// Returns the stored object of a key, filled with the partition's clock, followed by its pending hints. Returns `None`
/// if the disk cannot be read.
///
/// Recovery runs on a copy of the disk, so the run is unaffected. It may reset a clock that the running process still
/// has, so the caller passes that clock as `clock`.
pub(super) fn stored_states(
    disk: &SimDisk,
    options: OpenOptions,
    partition: PartitionId,
    key: &Key,
    mut clock: DotSet,
) -> Option<Vec<StoredState>> {
    let copy = disk.copied();
    copy.clear_pending_faults();
    copy.set_capacity(u64::MAX);
    let Opened { reader, recovered, .. } = open(Arc::new(copy), options).ok()?;
    let mut stored = Object::default();
    if let Some(table) = recovered.tables.get(&partition) {
        clock.union(&table.clock);
        for location in table.index.candidates(key.hash64()) {
            match reader.read(location).ok()?.body {
                Body::Object { key: found, object, .. } if found == *key => stored = object,
                _ => {}
            }
        }
    }
    let mut states = vec![StoredState { outline: stored.fill(&clock).outline(), targets: Vec::new() }];
    for hint in recovered.hints.into_values().filter(|hint| hint.key == *key) {
        states.push(StoredState { outline: hint.outline, targets: hint.targets });
    }
    Some(states)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::causal::{Actor, Dot, Filled};
    use dunlin_store::{HintBody, Record};

    const PARTITION: PartitionId = PartitionId(0);

    fn options() -> OpenOptions {
        OpenOptions::new(Actor(7), 8192)
    }

    fn dots(counters: &[u64]) -> DotSet {
        counters.iter().map(|counter| Dot { actor: Actor(1), counter: *counter }).collect()
    }

    #[test]
    fn residual_context_and_hint_survive_a_clock_reset_and_the_disk_is_unchanged() {
        let (disk, key) = (Arc::new(SimDisk::default()), Key::new("a").unwrap());
        let mut log = open(disk.clone(), options()).unwrap().log;
        let mut append = |body| drop(log.append(&[Record { partition: PARTITION, body }]).unwrap());
        let contexts = |key| -> Vec<DotSet> {
            let states = stored_states(&disk, options(), PARTITION, key, DotSet::EMPTY).unwrap();
            states.into_iter().map(|state| state.outline.context).collect()
        };
        let object = Object { versions: Default::default(), residual: dots(&[2]) };
        append(Body::Object { key: key.clone(), object, dots: dots(&[1]) });
        let state = Filled { versions: Default::default(), context: dots(&[3]) };
        let targets = vec![NodeId(2)];
        append(Body::Hint(HintBody { targets, key: key.clone(), state, dots: dots(&[3]) }));
        assert_eq!(contexts(&key), [dots(&[1, 2]), dots(&[3])]);
        let other = Key::new("b").unwrap();
        assert_eq!(contexts(&other), [dots(&[1])], "the context of an absent key is the clock");

        append(Body::Reset { clock: DotSet::EMPTY });
        let before = disk.digest();
        assert_eq!(contexts(&key), [dots(&[2]), dots(&[3])]);
        assert_eq!(disk.digest(), before);
    }

    #[test]
    fn clock_of_the_running_process_is_used_if_recovery_would_reset_it() {
        let (disk, key) = (Arc::new(SimDisk::default()), Key::new("a").unwrap());
        let mut log = open(disk.clone(), options()).unwrap().log;
        log.append(&[Record { partition: PARTITION, body: Body::Join { dots: dots(&[1]) } }]).unwrap();
        let context =
            |clock| stored_states(&disk, options(), PARTITION, &key, clock).unwrap().remove(0).outline.context;
        assert_eq!(context(DotSet::EMPTY), dots(&[1]));
        disk.lose_file("manifest");
        assert_eq!(context(DotSet::EMPTY), DotSet::EMPTY);
        assert_eq!(context(dots(&[1])), dots(&[1]));
    }
}
