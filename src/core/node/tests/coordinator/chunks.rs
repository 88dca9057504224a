//! The replica's part in large values.

use crate::large::{CollectionDuty, Entry, ObjectStore, Upload, UploadError, UploadSettings};
use crate::node::NodeEvent;
use crate::node::tests::scene::{CommandExt, Packet, Scene, delete, failure, get, put, written};
use crate::replication::{Command, ListCommand, Message, Operation, Options, Outcome, Quorum, Sloppiness};
use dunlin_model::base::{Key, NodeId, Now, Time, WallTime};
use dunlin_model::causal::{ChunkList, DotSet, UploadId};
use futures_util::FutureExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

fn upload() -> UploadId {
    UploadId::new(&Key::new("k").unwrap(), [1, 2])
}

fn on_all(command: Command) -> Command {
    Command { options: Options { w: Quorum::All, sloppiness: Sloppiness::Strict, ..command.options }, ..command }
}

fn of_open_record(command: Command) -> Command {
    on_all(Command { key: Entry::Open.key(upload()), ..command })
}

fn put_chunk_list() -> Command {
    let mut command = on_all(put("k", ""));
    let Operation::Write { content: Some(content), .. } = &mut command.operation else { unreachable!() };
    let list = ChunkList { upload: upload(), chunk_bytes: 1.try_into().unwrap(), parts: Vec::new() };
    content.chunks = Some(Box::new(list));
    command
}

#[test]
fn chunk_list_is_written_only_while_its_upload_is_open() {
    let (mut scene, node) = (Scene::of(3), NodeId(1));
    assert!(failure(Some(scene.run(node, put_chunk_list()))).nothing_written());
    written(scene.run(node, of_open_record(put("k", "open"))));
    let live = written(scene.run(node, put_chunk_list())).live;
    written(scene.run(node, of_open_record(delete("k"))));
    for node in scene.primaries() {
        assert!(failure(Some(scene.run(node, put_chunk_list()))).nothing_written());
    }
    assert!(matches!(scene.run(node, get("k")), Outcome::Read(read) if read.state.live_dots() == live));
}

/// Otherwise its coordinator could lose it in a crash, and the collector would miss the copy in transit.
#[test]
fn chunk_list_is_sent_only_after_it_is_durable() {
    let mut scene = Scene::of(3);
    let [a, ..] = scene.primaries();
    written(scene.run(a, of_open_record(put("k", "open"))));
    scene.command(a, put_chunk_list().with_context(&DotSet::EMPTY));
    assert_eq!((scene.appended(a).len(), scene.recipients(a)), (1, vec![]));
    scene.flush(a);
    assert!(!scene.recipients(a).is_empty());
}

#[test]
fn internal_keys_are_counted_apart_from_those_of_clients() {
    let (mut scene, node) = (Scene::of(3), NodeId(1));
    written(scene.run(node, of_open_record(put("k", "open"))));
    written(scene.run(node, put_chunk_list()));
    let counts = |scene: &mut Scene| (scene.key_count(node), scene.report(node).internal_keys);
    assert_eq!(counts(&mut scene), (1, 1));
    written(scene.run(node, of_open_record(delete("k"))));
    assert_eq!(counts(&mut scene), (1, 0));
}

#[test]
fn chunk_read_is_hedged_only_without_progress() {
    let mut scene = Scene::of(4);
    let [to] = scene.fallbacks();
    let read = Command { key: Entry::Chunk { part: 1, index: 0 }.key(upload()), ..get("k") };
    scene.command(to, read.with(|options| (options.r, options.timeout_ms) = (Quorum::Count(1), 10_000)));
    let from = scene.recipients(to)[0];
    scene.lose(to, from);
    let respond_to_probes = |scene: &mut Scene, ms| {
        for _ in 0..ms / 10 {
            scene.wait(10);
            scene.settle();
        }
    };
    for _ in 0..5 {
        respond_to_probes(&mut scene, 500);
        scene.deliver_packet(Packet { from, to, message: Message::BulkProgress });
    }
    assert_eq!(scene.event_count(to, NodeEvent::ReadHedged), 0);
    respond_to_probes(&mut scene, 1_500);
    assert_eq!(scene.event_count(to, NodeEvent::ReadHedged), 1);
}

/// The first primary of a scene. Its futures are always ready.
#[derive(Clone)]
struct SceneStore(Arc<Mutex<Scene>>);

impl ObjectStore for SceneStore {
    async fn execute(&self, command: Command) -> Outcome {
        let mut scene = self.0.lock().unwrap();
        let [node, ..] = scene.primaries();
        scene.run(node, command)
    }

    async fn list(&self, command: ListCommand) -> Outcome {
        let mut scene = self.0.lock().unwrap();
        let nodes = scene.primaries();
        let request = scene.list_command(nodes[0], command);
        scene.settle();
        nodes.into_iter().for_each(|node| scene.list(node));
        scene.settle();
        scene.outcome(request).unwrap()
    }

    async fn sleep(&self, _: Duration) {}

    fn now(&self) -> Now {
        Now { time: Time(0), wall: WallTime(0) }
    }

    fn random(&self) -> u64 {
        1
    }

    fn replicas(&self) -> usize {
        3
    }

    fn is_misplaced(&self, _: &Key) -> bool {
        false
    }

    fn is_strong(&self, _: &Key) -> bool {
        false
    }

    fn collection_duty(&self, _: &Key) -> Option<CollectionDuty> {
        None
    }
}

#[test]
fn missing_part_is_in_doubt_once_another_request_has_completed_the_upload() {
    let settings = UploadSettings {
        key: Key::new("k").unwrap(),
        attributes: Default::default(),
        chunk_bytes: 1.try_into().unwrap(),
        idle_ms: 1_000,
        retention_ms: 1_000,
        owner: Default::default(),
    };
    let requests = async {
        let upload = Upload::begin(SceneStore(Arc::new(Mutex::new(Scene::of(3)))), settings).await.unwrap();
        assert_eq!(upload.consecutive_parts().await, Err(UploadError::PartMissing(1)));
        written(upload.complete(put("k", "value")).await.unwrap());
        assert_eq!(upload.consecutive_parts().await, Err(UploadError::InDoubt));
    };
    requests.now_or_never().unwrap();
}
