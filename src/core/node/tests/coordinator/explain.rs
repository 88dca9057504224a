//! Request traces for `?explain`.

use crate::node::tests::scene::{Scene, get, put, written};
use crate::replication::{CallKind, CallResult, Command, Explain, Explanation, Outcome};
use dunlin_model::base::NodeId;

fn explained(mut command: Command) -> Command {
    command.options.explain = Explain::Yes;
    command
}

fn has_call(trace: &Explanation, node: NodeId, kind: &CallKind, result: &CallResult) -> bool {
    trace.calls.iter().any(|part| (part.node, &part.kind, &part.result) == (node, kind, result))
}

#[test]
fn trace_lists_every_node_that_took_part() {
    let mut scene = Scene::of(4);
    let [leader, second, third] = scene.primaries();
    let [fallback] = scene.fallbacks();
    scene.down(leader, third);
    let (outcome, trace) = scene.run(fallback, explained(put("k", "v"))).split_explanation();
    let (live, trace) = (written(outcome).live, trace.unwrap());
    assert_eq!(trace.coordinator, leader, "the write was forwarded");
    assert!(has_call(&trace, leader, &CallKind::Copy, &CallResult::Stored));
    assert!(has_call(&trace, second, &CallKind::State, &CallResult::Versions(Vec::new())));
    assert!(trace.calls.iter().any(|part| (part.node, &part.kind) == (second, &CallKind::Copy)));
    assert!(trace.calls.iter().any(|part| (part.node, &part.kind) == (fallback, &CallKind::Hint(vec![third]))));
    let (outcome, trace) = scene.run(leader, explained(get("k"))).split_explanation();
    assert!(matches!(outcome, Outcome::Read(_)));
    let trace = trace.unwrap();
    assert!(has_call(&trace, leader, &CallKind::State, &CallResult::Versions(live.dots().collect())));
    assert!(has_call(&trace, second, &CallKind::State, &CallResult::Same));
    assert!(scene.run(leader, get("k")).split_explanation().1.is_none());
    scene.assert_idle();
}
