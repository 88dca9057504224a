//! Reads with R = 1 on a node that may have been declared dead while it was down.

use crate::control::{Confirmation, LiveLayouts, View};
use crate::node::Input;
use crate::node::tests::scene::{CommandExt, Scene, get, put, values};
use crate::replication::{Failure, ListCommand, Options, Outcome, Quorum, Sloppiness};
use dunlin_model::base::NodeId;
use dunlin_store::KeyQuery;
use std::sync::Arc;

const REFUSED: Outcome = Outcome::Failed(Failure::TooFewReplicas { required: 1, reachable: 0 });

#[test]
fn removed_node_refuses_strict_reads() {
    let mut scene = Scene::of(4);
    let ([gone, b, c], [new]) = (scene.primaries(), scene.fallbacks());
    let without = Arc::new(scene.next_layout(&scene.first_layout(), &[b, c, new]));
    [b, c, new].into_iter().for_each(|node| scene.set_layouts(node, LiveLayouts::single(Arc::clone(&without))));
    await_confirmation(&mut scene, gone, &[]);
    assert_eq!(read_and_list(&mut scene, gone, Quorum::Count(1), Sloppiness::Strict), [REFUSED, REFUSED]);
}

#[test]
fn isolated_node_serves_only_sloppy_reads_until_it_is_confirmed() {
    let mut scene = Scene::of(3);
    let [a, b, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    await_confirmation(&mut scene, a, &[b, c]);
    assert_eq!(read_and_list(&mut scene, a, Quorum::Count(1), Sloppiness::Strict), [REFUSED, REFUSED]);
    assert_found(read_and_list(&mut scene, a, Quorum::Count(1), Sloppiness::Sloppy));
    scene.feed(a, Input::View(scene.view(a, &[b, c])));
    assert_found(read_and_list(&mut scene, a, Quorum::Count(1), Sloppiness::Strict));
}

#[test]
fn reads_do_not_wait_for_confirmation_if_a_peer_is_up() {
    let mut scene = Scene::of(3);
    let [a, _, c] = scene.primaries();
    scene.run(a, put("k", "1"));
    await_confirmation(&mut scene, a, &[c]);
    assert_found(read_and_list(&mut scene, a, Quorum::Count(1), Sloppiness::Strict));
    assert_found(read_and_list(&mut scene, a, Options::default().r, Sloppiness::Strict));
}

fn await_confirmation(scene: &mut Scene, node: NodeId, down: &[NodeId]) {
    let view = View { confirmation: Confirmation::Pending, ..View::clone(&scene.view(node, down)) };
    scene.feed(node, Input::View(Arc::new(view)));
}

fn read_and_list(scene: &mut Scene, at: NodeId, r: Quorum, sloppiness: Sloppiness) -> [Outcome; 2] {
    let options = Options { r, sloppiness, ..Options::default() };
    let query = KeyQuery { limit: 9, ..KeyQuery::default() };
    let read = scene.command(at, get("k").with(|own| *own = options));
    let listing = scene.list_command(at, ListCommand { query, options });
    scene.settle();
    [read, listing].map(|request| scene.outcome(request).unwrap())
}

fn assert_found([read, listing]: [Outcome; 2]) {
    assert_eq!(values(&read), ["1"]);
    assert!(matches!(&listing, Outcome::Listed(page) if page.keys.len() == 1), "{listing:?}");
}
