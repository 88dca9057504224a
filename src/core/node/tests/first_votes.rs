//! The votes with which the nodes of a new cluster start (generation rule).

use super::scene::{CommandExt, Scene, put, written};
use super::transactions::run_for;
use crate::replication::Condition;
use dunlin_model::base::Key;
use dunlin_model::causal::DotSet;
use dunlin_model::ring::PartitionId;
use dunlin_store::{Body, Record};
use std::collections::BTreeSet;

const PARTITIONS: u32 = 4;
const KEYS: [&str; 16] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n", "o", "p"];

fn votes(records: Vec<Record>) -> Vec<Record> {
    records.into_iter().filter(|record| matches!(record.body, Body::Vote(_))).collect()
}

#[test]
fn node_that_crashed_during_its_first_votes_counts_in_every_partition() {
    for synced in 0..PARTITIONS as usize {
        let mut scene = Scene::new(PARTITIONS, &[1; 3]);
        let partitioning = scene.first_layout().partitioning;
        let partitions = KEYS.map(|key| partitioning.partition_of_hash(Key::new(key).unwrap().hash64()));
        assert_eq!(BTreeSet::from(partitions).len(), PARTITIONS as usize);
        let [a, b, c] = scene.primaries();
        let mut log = votes(scene.log(b));
        log.truncate(synced);
        scene.restart_from(b, log);
        scene.down(a, c);
        scene.down(b, c);
        for key in KEYS {
            let request = scene.command(a, put(key, "1").only_if(Condition::Absent));
            run_for(&mut scene, 500, &[c]);
            assert!(written(scene.outcome(request).unwrap()).created, "{key} after {synced} votes");
        }
    }
}

#[test]
fn first_vote_is_not_cast_again_after_it_was_discarded() {
    let mut scene = Scene::new(PARTITIONS, &[1; 3]);
    let [_, b, _] = scene.primaries();
    let mut log = scene.log(b);
    log.push(Record { partition: PartitionId(0), body: Body::Reset { clock: DotSet::EMPTY } });
    scene.restart_from(b, log);
    assert_eq!(votes(scene.appended(b)), []);
}
