//! Accounts of commands: who was asked for what, and what they said.

use super::scene::{Scene, get, put, written};
use crate::base::NodeId;
use crate::replication::{CallKind, CallResult, Command, Explain, Explanation, Outcome};

fn explained(mut command: Command) -> Command {
    command.options.explain = Explain::Yes;
    command
}

fn says(account: &Explanation, node: NodeId, asked: &CallKind, said: &CallResult) -> bool {
    account.calls.iter().any(|part| (part.node, &part.kind, &part.result) == (node, asked, said))
}

#[test]
fn an_account_names_everybody_who_was_asked() {
    let mut scene = Scene::of(4);
    let [leader, second, third] = scene.primaries();
    let [fallback] = scene.fallbacks();
    scene.down(leader, third);
    let (outcome, account) = scene.ask(fallback, explained(put("k", "v"))).split_explanation();
    let (live, account) = (written(outcome).live, account.unwrap());
    assert_eq!(account.coordinator, leader, "the write was passed on");
    assert!(says(&account, leader, &CallKind::Copy, &CallResult::Stored));
    assert!(says(&account, second, &CallKind::State, &CallResult::Versions(Vec::new())));
    assert!(account.calls.iter().any(|part| (part.node, &part.kind) == (second, &CallKind::Copy)));
    assert!(account.calls.iter().any(|part| (part.node, &part.kind) == (fallback, &CallKind::Hint(vec![third]))));
    let (outcome, account) = scene.ask(leader, explained(get("k"))).split_explanation();
    assert!(matches!(outcome, Outcome::Read(_)));
    let account = account.unwrap();
    assert!(says(&account, leader, &CallKind::State, &CallResult::Versions(live.dots().collect())));
    assert!(says(&account, second, &CallKind::State, &CallResult::Same));
    assert!(scene.ask(leader, get("k")).split_explanation().1.is_none());
    scene.assert_idle();
}
