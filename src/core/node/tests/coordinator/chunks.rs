//! The replica's part in large values.

use crate::client::NodeClient;
use crate::control::View;
use crate::large::{Collector, Entry, Pass, PassScope, Reclaim, Upload, UploadError, UploadSettings};
use crate::node::NodeEvent;
use crate::node::tests::scene::{CommandExt, Packet, Scene, delete, failure, get, put, written};
use crate::replication::{ClientRequest, Command, Condition, Message, Operation, Options, Outcome, Quorum, Sloppiness};
use dunlin_model::base::{Key, NodeId, Now, Time, WallTime};
use dunlin_model::causal::{ChunkList, DotSet, UploadId};
use futures_util::FutureExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const GRACE_MS: u64 = 600_000;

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
struct SceneStore {
    scene: Arc<Mutex<Scene>>,
    /// Whether only reads of all replicas find the key "k", as if a minority had it.
    has_stale_majority: bool,
}

impl SceneStore {
    fn new() -> SceneStore {
        let scene = Arc::new(Mutex::new(Scene::of(3)));
        SceneStore { scene, has_stale_majority: false }
    }

    fn advance_wall_clock(&self, ms: u64) {
        let wall = WallTime(self.now().wall.0 + ms);
        self.scene.lock().unwrap().set_wall_clock(wall);
    }

    /// Runs a pass with a new collector, as after a restart or a layout change.
    async fn pass(&self) -> Pass {
        let pass = Collector::new(self.clone(), Duration::from_millis(GRACE_MS), Reclaim::default())
            .pass(&PassScope::Cluster)
            .await;
        assert_eq!(pass.failed, 0);
        pass
    }
}

impl NodeClient for SceneStore {
    async fn submit(&self, request: ClientRequest) -> Outcome {
        let mut scene = self.scene.lock().unwrap();
        let nodes = scene.primaries();
        match request {
            ClientRequest::Command(mut command) => {
                if self.has_stale_majority && command.key.as_bytes() == b"k" && command.options.r == Quorum::Majority {
                    command.key = Key::new("absent").unwrap();
                }
                scene.run(nodes[0], command.into_command())
            }
            ClientRequest::List(command) => {
                let request = scene.list_command(nodes[0], *command);
                scene.settle();
                nodes.into_iter().for_each(|node| scene.list(node));
                scene.settle();
                scene.outcome(request).unwrap()
            }
            other => panic!("{other:?}"),
        }
    }

    async fn sleep(&self, _: Duration) {}

    fn now(&self) -> Now {
        Now { time: Time(0), wall: self.scene.lock().unwrap().wall_clock() }
    }

    fn random(&self) -> u64 {
        // The collector combines part ids with flags in the low bits.
        1 << 32
    }

    fn view(&self) -> Arc<View> {
        let scene = self.scene.lock().unwrap();
        let [node, ..] = scene.primaries();
        scene.view(node, &[])
    }
}

fn settings() -> UploadSettings {
    UploadSettings {
        key: Key::new("k").unwrap(),
        attributes: Default::default(),
        chunk_bytes: 1.try_into().unwrap(),
        idle_ms: 1_000,
        retention_ms: 0,
        owner: Default::default(),
    }
}

#[test]
fn missing_part_is_in_doubt_once_another_request_has_completed_the_upload() {
    let settings = UploadSettings { retention_ms: 1_000, ..settings() };
    let requests = async {
        let upload = Upload::begin(SceneStore::new(), settings).await.unwrap();
        assert_eq!(upload.consecutive_parts().await, Err(UploadError::PartMissing(1)));
        written(upload.complete(put("k", "value")).await.unwrap());
        assert_eq!(upload.consecutive_parts().await, Err(UploadError::InDoubt));
    };
    requests.now_or_never().unwrap();
}

async fn complete_with_two_chunks(upload: Upload<SceneStore>) {
    let mut writer = upload.writer(Quorum::All);
    for chunk in ["a", "b"] {
        writer.write(chunk.into(), ()).await.unwrap();
    }
    let content = upload.join(vec![writer.finish().await.unwrap()], Default::default()).await.unwrap();
    let operation = Operation::Write { content: Some(content), seen: None, condition: Condition::Always };
    written(upload.complete(Command { operation, ..put("k", "") }).await.unwrap());
}

#[test]
fn grace_period_continues_at_a_new_collector_and_restarts_when_the_value_is_deleted() {
    let store = SceneStore::new();
    let requests = async {
        complete_with_two_chunks(Upload::begin(store.clone(), settings()).await.unwrap()).await;
        // This pass starts a grace period for the open record, which the value does not need.
        assert_eq!(store.pass().await.waiting, 1);

        written(store.execute(delete("k")).await);
        for ms in [GRACE_MS, GRACE_MS - 1] {
            store.advance_wall_clock(ms);
            let pass = store.pass().await;
            assert_eq!((pass.waiting, pass.deleted), (1, 0));
        }
        store.advance_wall_clock(1);
        // The two chunks, the completion record and the grace record.
        assert_eq!(store.pass().await.deleted, 4);
        assert_eq!(store.pass().await.uploads, 0);
    };
    requests.now_or_never().unwrap();
}

#[test]
fn value_that_is_written_and_deleted_between_two_passes_has_a_grace_period() {
    let store = SceneStore::new();
    let requests = async {
        let upload = Upload::begin(store.clone(), settings()).await.unwrap();
        // The upload then appears closed, as it does while a majority lacks its open record.
        store.advance_wall_clock(2 * settings().idle_ms);
        let mut collector = Collector::new(store.clone(), Duration::from_millis(GRACE_MS), Reclaim::default());
        assert_eq!(collector.pass(&PassScope::Cluster).await.waiting, 1);

        complete_with_two_chunks(upload).await;
        written(store.execute(delete("k")).await);
        let pass = collector.pass(&PassScope::Cluster).await;
        assert_eq!((pass.waiting, pass.deleted), (1, 0));
    };
    requests.now_or_never().unwrap();
}

#[test]
fn grace_period_restarts_after_a_version_was_found_on_a_minority() {
    let store = SceneStore::new();
    let stale = SceneStore { has_stale_majority: true, ..store.clone() };
    let requests = async {
        complete_with_two_chunks(Upload::begin(store.clone(), settings()).await.unwrap()).await;
        assert_eq!(stale.pass().await.waiting, 1);
        store.advance_wall_clock(GRACE_MS);
        let pass = stale.pass().await;
        assert_eq!((pass.waiting, pass.deleted), (0, 0));

        written(store.execute(delete("k")).await);
        let pass = store.pass().await;
        assert_eq!((pass.waiting, pass.deleted), (1, 0));
    };
    requests.now_or_never().unwrap();
}
