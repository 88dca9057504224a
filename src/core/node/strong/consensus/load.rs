//! Loads the values that the steps of a round need.

use super::edit::Edit;
use super::executor::Io;
use super::proposal::Proposal;
use super::read::{self, LoadError};
use super::recorder::keys_to_load;
use crate::replication::Failure;
use dunlin_model::base::{Key, Time};
use dunlin_model::causal::Filled;
use dunlin_model::register::Register;
use futures_util::future::join_all;
use std::collections::BTreeMap;

/// Loads the states that the keys of `batch` have in `current` into `edit`. Refuses and removes the steps whose value is
/// unavailable, and then returns the gravest cause.
pub(super) async fn load_values(
    io: &Io,
    current: &Register,
    edit: &mut Edit,
    batch: &mut Vec<Proposal>,
    deadline: Time,
) -> Result<(), LoadError> {
    let view = edit.view();
    let mut known = BTreeMap::<Key, Option<Filled>>::new();
    for proposal in batch.iter() {
        for key in keys_to_load(&proposal.step, current, &view) {
            let merged = known.entry(key.clone()).or_default();
            if let Some(read) = proposal.known.as_ref().filter(|_| !key.is_idempotency_record()) {
                *merged = Some(merged.take().unwrap_or_default().merge(read));
            }
        }
    }
    let loads: Vec<_> =
        known.iter_mut().map(|(key, known)| read::load(io, current, key, known.take(), deadline)).collect();
    let states = join_all(loads).await;
    let mut gravest = None;
    for (key, state) in known.into_keys().zip(states) {
        match state {
            Ok(state) => edit.load(key, state),
            Err(error) => {
                gravest = gravest.max(Some(error));
                let needs_key = |proposal: &mut Proposal| keys_to_load(&proposal.step, current, &view).contains(&&key);
                for proposal in batch.extract_if(.., needs_key) {
                    proposal.reply(io, Err(Failure::NotReady));
                }
            }
        }
    }
    gravest.map_or(Ok(()), Err)
}
