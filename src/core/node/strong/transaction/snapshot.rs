//! Executes read-only transactions without writing anything (snapshot rule). This is the double collect of Afek et al.,
//! "Atomic Snapshots of Shared Memory", 1993.

use super::queue::{Member, NextBatch};
use crate::node::strong::consensus::evaluate::{Values, evaluate};
use crate::node::strong::consensus::read::KeyState;
use crate::node::strong::consensus::request::Request;
use crate::replication::{Failure, TransactionError};
use dunlin_model::base::Key;
use futures_util::FutureExt;
use futures_util::future::join_all;
use std::collections::BTreeSet;

/// Executes a batch, which needs no preparation.
pub(super) async fn run_batch(batch: NextBatch) {
    batch.run(|request, members| read_twice(request, members).map(|()| Vec::new())).await;
}

/// Responds to each member, with [`TransactionError::Contended`] if one of its keys may have changed.
async fn read_twice(request: Request, members: Vec<Member>) {
    // The other half remains for a commit with locks.
    let request = request.with_half_the_time();
    let keys: BTreeSet<Key> = members.iter().flat_map(|member| member.transaction().keys()).cloned().collect();
    let collect = || join_all(keys.iter().map(|key| request.get(key)).collect::<Vec<_>>());
    let first = collect().await;
    let mut second = if keys.len() > 1 { collect().await } else { Vec::new() }.into_iter();
    let mut values = Values::new();
    let mut unstable = BTreeSet::new();
    for (key, first) in keys.iter().zip(first) {
        let second = second.next();
        match first
            .ok()
            .filter(|first| second.is_none_or(|second| second.is_ok_and(|second| is_unchanged(first, &second))))
        {
            Some(state) => values.extend(state.version.map(|version| (key.clone(), version))),
            None => _ = unstable.insert(key),
        }
    }
    for member in members {
        let evaluated = if member.transaction().keys().is_disjoint(&unstable) {
            evaluate(member.transaction(), &values, |_| 0, request.io().now().wall)
        } else {
            Err(TransactionError::Contended)
        };
        member.respond(evaluated.map(|(outcome, _)| outcome).map_err(Failure::from));
    }
}

/// Returns whether a key had one value from the first read to the second.
fn is_unchanged(first: &KeyState, second: &KeyState) -> bool {
    match (&first.version, &second.version) {
        (Some(first), Some(second)) => first.dot == second.dot,
        // The key may have been created and deleted in between, unless its partition has had no round.
        (None, None) => first.stamp.is_some() && first.stamp == second.stamp,
        _ => false,
    }
}
