//! Restarts of a node, with different states of its disk.

use super::{PARTITION, Scene, replay};
use dunlin_model::base::{Key, NodeId};
use dunlin_model::causal::{Actor, DotSet};
use dunlin_store::{Body, MemoryDisk, OpenOptions, OpenOutcome, Opened, Record, Recovered, RotationReason, open};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Scene {
    /// Restarts a node with an empty disk and a new actor. It must then bootstrap.
    pub(in crate::node::tests) fn wipe(&mut self, id: NodeId) {
        self.open(id, false);
    }

    /// Restarts a node with a new actor, keeping its durable objects but not its hints.
    pub(in crate::node::tests) fn restart_with_new_actor(&mut self, id: NodeId) {
        let log = std::mem::take(&mut self.test_node(id).log);
        let complete = self.is_complete(id);
        self.open_with(id, complete, log);
    }

    /// Restarts a node cleanly through a real store, with a new actor.
    pub(in crate::node::tests) fn restart(&mut self, id: NodeId) {
        self.restart_with(id, None);
    }

    /// Like [`Scene::restart`], with `log` as the records on the node's disk.
    pub(in crate::node::tests) fn restart_from(&mut self, id: NodeId, log: Vec<Record>) {
        self.test_node(id).log = log;
        self.restart(id);
    }

    /// Like [`Scene::restart`], with `shards` shards, the appends in flight and the result of [`Node::stop`].
    pub(in crate::node::tests) fn stop_and_restart(&mut self, id: NodeId, shards: usize) {
        self.shards.insert(id, shards);
        let test_node = self.test_node(id);
        let saved = test_node.node.stop();
        test_node.log.extend(test_node.appends.drain(..).map(|(_, _, record)| record));
        self.restart_with(id, saved);
    }

    fn restart_with(&mut self, id: NodeId, change_log: Option<Vec<u8>>) {
        let disk = Arc::new(MemoryDisk::default());
        let options = OpenOptions::new(self.actor(id), 1 << 16);
        let mut log = open(disk.clone(), options.clone()).unwrap().log;
        log.append(&std::mem::take(&mut self.test_node(id).log)).unwrap();
        log.close().unwrap();
        let fresh = Actor(self.actor(id).0 + (1 << 32));
        let Opened { reader, recovered, .. } = open(disk, options).unwrap().renew_actor(fresh).unwrap();
        self.start(id, Recovered { change_log, ..recovered }, Vec::new(), Some(reader));
    }

    /// Restarts a node as if it had found corruption but lost no current record. It gets a new actor and must
    /// bootstrap, and its clock has only the dots of its live versions (clock-reset rule).
    pub(in crate::node::tests) fn corrupt(&mut self, id: NodeId) {
        let mut log = std::mem::take(&mut self.test_node(id).log);
        let mut live: BTreeMap<Key, DotSet> = BTreeMap::new();
        for record in &log {
            if let Body::Object { key, object, .. } = &record.body {
                live.insert(key.clone(), object.versions.iter().map(|version| version.dot).collect());
            }
        }
        let mut clock = DotSet::EMPTY;
        live.values().for_each(|dots| clock.union(dots));
        log.push(Record { partition: PARTITION, body: Body::Reset { clock } });
        self.open_with(id, false, log);
    }

    /// Restarts a node from a backup. It gets a provisional actor and must bootstrap.
    pub(in crate::node::tests) fn restore(&mut self, at: NodeId, log: Vec<Record>) {
        self.open_as(at, OpenOutcome::NewActor { reason: RotationReason::Restored }, false, log);
    }

    /// Restarts a restored node before it has finished bootstrapping.
    pub(in crate::node::tests) fn restart_restored(&mut self, at: NodeId) {
        let (log, actor) = (std::mem::take(&mut self.test_node(at).log), self.actor(at));
        let tables = replay(&log, false);
        let (hints, findings) = Default::default();
        let recovered = Recovered {
            actor,
            outcome: OpenOutcome::SameActor,
            tables,
            hints,
            complete_by_default: false,
            findings,
            change_log: None,
        };
        self.start(at, recovered, log, None);
    }
}
