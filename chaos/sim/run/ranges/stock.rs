//! Clients that each take one from a number in a JSON document. Of a strong key they take one only if any is left.

use super::patches::create;
use crate::checkers::Property;
use crate::run::script::run_script;
use crate::run::simulation::Simulation;
use crate::workload::{ClusterIo, FIRST_GROUP};
use dunlin_core::client::NodeClient;
use dunlin_core::replication::{
    Command, Comparison, Condition, ContentPatch, Failure, KeyOperation, Operation, Options, Outcome, StrongCommand,
    StrongOperation, StrongOutcome, Transaction,
};
use dunlin_model::base::Key;
use dunlin_model::filter::{Filter, Operator, Patch, Pointer, ValueCondition};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;

const CLIENTS: u32 = 24;

/// Less than the number of clients.
const STOCK: i64 = 12;

/// The clients start at this interval.
const INTERVAL: Duration = Duration::from_millis(20);

/// The key of a stock, and what its clients have learned.
pub(super) struct Sale {
    key: Key,
    is_guarded: bool,
    outcomes: Vec<Taken>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Taken {
    /// The number that was left afterwards.
    One(i64),
    SoldOut,
    Refused,
    Unknown,
}

fn document(left: i64) -> String {
    format!(r#"{{ "price": 1.10, "left": {left} }}"#)
}

/// Creates the stock, and runs all clients.
pub(super) fn sell(simulation: &mut Simulation) -> Option<Sale> {
    run_script(simulation, "selling", async move |cluster| {
        let key = create(&cluster, &format!("{FIRST_GROUP}stock"), &document(STOCK)).await;
        let is_guarded = cluster.until_success(async |node| Ok(node.is_strong_prefix(key.as_bytes()))).await;
        let outcomes = join_all((0..CLIENTS).map(|client| take(&cluster, &key, client))).await;
        Ok(Sale { key, is_guarded, outcomes })
    })
}

async fn take(cluster: &ClusterIo, key: &Key, client: u32) -> Taken {
    cluster.sleep(INTERVAL * client).await;
    let Ok(node) = cluster.connect_to_any() else { return Taken::Refused };
    let field = Pointer::try_from("/left".to_owned()).expect("the pointer is valid");
    let patch = ContentPatch { patch: Patch::increment(field.clone(), -1), expiry: None.into(), max_bytes: usize::MAX };
    let outcome = if node.is_strong_prefix(key.as_bytes()) {
        let any_left = ValueCondition { field: Some(field), operator: Operator::Ge, operand: 1.into() };
        let comparison = Comparison::Where(Filter { value: None, conditions: vec![any_left] }.into());
        let transaction = Transaction {
            comparisons: vec![(key.clone(), comparison)],
            then: vec![(key.clone(), KeyOperation::Patch(patch))],
            ..Transaction::default()
        };
        node.execute_strong(StrongCommand::new(StrongOperation::Execute(transaction), Options::default().timeout_ms))
            .await
    } else {
        let operation = Operation::Patch(patch, Condition::Always);
        node.execute(Command { key: key.clone(), operation, options: Options::default() }).await
    };
    let result = match outcome {
        Outcome::Strong(StrongOutcome::Executed { succeeded: false, .. }) => return Taken::SoldOut,
        Outcome::Strong(executed) => executed.into_results().remove(0),
        other => other,
    };
    match result {
        Outcome::Read(read) => {
            let sum = String::from_utf8_lossy(&read.state.versions[0].content.value).parse();
            Taken::One(sum.expect("the result of an increment is a number"))
        }
        Outcome::Failed(Failure::NotReady) if node.has_exited() => Taken::Unknown,
        Outcome::Failed(failure) if failure.nothing_written() => Taken::Refused,
        _ => Taken::Unknown,
    }
}

/// Checks that each acknowledged client has taken exactly one, and that the condition was evaluated atomically with that.
pub(super) fn check_sale(simulation: &mut Simulation, Sale { key, is_guarded, outcomes }: Sale) -> Option<()> {
    let state = run_script(simulation, "counting the stock", async move |cluster| {
        Ok(cluster.until_success(async |node| node.get(&key, Options::default()).await).await)
    })?;
    let values = Vec::from_iter(state.versions.iter().map(|version| String::from_utf8_lossy(&version.content.value)));
    let mut sums = Vec::new();
    for outcome in &outcomes {
        match outcome {
            Taken::One(sum) => sums.push(*sum),
            Taken::SoldOut => simulation.world.cx.count("stock: sold out"),
            Taken::Refused | Taken::Unknown => {}
        }
    }
    if !sums.is_empty() {
        simulation.world.cx.count("stock: taken");
    }
    let most = STOCK - sums.len() as i64;
    let least = most - outcomes.iter().filter(|outcome| **outcome == Taken::Unknown).count() as i64;
    let is_possible = |left: i64| {
        values == [document(left)]
            && sums.iter().all(|sum| (left..STOCK).contains(sum))
            && (left >= 0 || !is_guarded)
            && (left == 0 || !outcomes.contains(&Taken::SoldOut))
    };
    if BTreeSet::from_iter(&sums).len() != sums.len() || !(least..=most).any(is_possible) {
        simulation.world.cx.fail(Property::Durability, format!("the stock is {values:?} after {outcomes:?}"));
    }
    Some(())
}
