//! Accounts of commands: who was asked for what, and what they said.

use super::scene::{Scene, get, put, written};
use crate::base::NodeId;
use crate::replication::{Asked, Command, Explain, Explanation, Outcome, Said};

fn explained(mut command: Command) -> Command {
    command.options.explain = Explain::Yes;
    command
}

fn says(account: &Explanation, node: NodeId, asked: &Asked, said: &Said) -> bool {
    account.parts.iter().any(|part| (part.node, &part.asked, &part.said) == (node, asked, said))
}

#[test]
fn an_account_names_everybody_who_was_asked() {
    let mut scene = Scene::of(4);
    let [leader, second, third] = scene.primaries();
    let [fallback] = scene.fallbacks();
    scene.down(leader, third);
    let (outcome, account) = scene.ask(fallback, explained(put("k", "v"))).unfold();
    let (live, account) = (written(outcome).live, account.unwrap());
    assert_eq!(account.coordinator, leader, "the write was passed on");
    assert!(says(&account, leader, &Asked::Copy, &Said::Stored));
    assert!(says(&account, second, &Asked::State, &Said::Versions(Vec::new())));
    assert!(account.parts.iter().any(|part| (part.node, &part.asked) == (second, &Asked::Copy)));
    assert!(account.parts.iter().any(|part| (part.node, &part.asked) == (fallback, &Asked::Hint(vec![third]))));
    let (outcome, account) = scene.ask(leader, explained(get("k"))).unfold();
    assert!(matches!(outcome, Outcome::Read(_)));
    let account = account.unwrap();
    assert!(says(&account, leader, &Asked::State, &Said::Versions(live.dots().collect())));
    assert!(says(&account, second, &Asked::State, &Said::Same));
    assert!(scene.ask(leader, get("k")).unfold().1.is_none());
    scene.assert_idle();
}
