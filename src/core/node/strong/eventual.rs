//! Has the register decide the conditional writes, patches and other updates of eventual keys (update rule).

use super::consensus::request::{Request, as_write_failure};
use super::freeze::may_update;
use crate::control::View;
use crate::node::coordinator::write_quorums;
use crate::replication::{Explain, Failure, KeyRequest, KeyUpdate, Options, Outcome, Quorum, Step, StepResult};

/// Executes a request whose route is the register of an eventual key.
pub(super) async fn execute(request: &Request, command: Box<KeyRequest>) -> Result<Outcome, Failure> {
    let plain_delete = command.is_plain_delete().then(|| command.clone().into_command());
    let update = command.into_update().ok_or_else(|| request.io().internal_error())?;
    let Some(mut delete) = plain_delete else { return attempt_until_ready(request, update).await };
    match attempt(request, &update).await {
        // A register that refuses steps decides no write that could race with the delete.
        Err(Failure::NotReady | Failure::TooFewReplicas { .. }) => {
            delete.options.timeout_ms = request.remaining().as_millis() as u64;
            delete.options.explain = Explain::No;
            let unknown = Failure::OutcomeUnknown { required: 0, acks: 0, coordinator: None };
            request.io().coordinate(delete).await.ok_or(unknown)
        }
        result => result,
    }
}

/// Waits for a register that is not ready yet, unless the key cannot be written at all.
async fn attempt_until_ready(request: &Request, update: KeyUpdate) -> Result<Outcome, Failure> {
    let mut retry = 0;
    loop {
        match attempt(request, &update).await {
            Err(Failure::NotReady)
                if may_update(&request.io().view().layouts, &update) && request.pause_for_retry(retry).await =>
            {
                retry += 1
            }
            result => return result,
        }
    }
}

async fn attempt(request: &Request, update: &KeyUpdate) -> Result<Outcome, Failure> {
    let view = request.io().view();
    let mut update = Box::new(update.clone());
    if update.w == Quorum::LocalMajority {
        update.zone = view.zone().to_owned();
    }
    let required = check(&view, &update)?;
    let may_be_repeat = update.idempotency.is_some();
    match request.step(request.partition_of(&update.key), Step::Update(update)).await.map_err(as_write_failure)? {
        // A second proposer knows only of a majority.
        StepResult::Written(Outcome::Written(written)) if written.acks < required && !may_be_repeat => {
            Err(Failure::OutcomeUnknown { required, acks: written.acks, coordinator: None })
        }
        StepResult::Written(outcome) => Ok(outcome),
        // The step had no effect, and must be sent again.
        StepResult::Done => Err(Failure::NotReady),
        _ => Err(request.io().internal_error_in_doubt()),
    }
}

/// Fails if the update cannot succeed under `view`. Otherwise returns the lowest number of copies that satisfies its `w`.
fn check(view: &View, update: &KeyUpdate) -> Result<usize, Failure> {
    let layouts = &view.layouts;
    // A GC watermark above the current epoch predates a cluster restore, and would supersede unread versions.
    let is_context_valid = update.seen.as_ref().is_none_or(|seen| seen.gc_watermark() <= layouts.newest().epoch);
    if !is_context_valid || !may_update(layouts, update) {
        return Err(Failure::NotReady);
    }
    let partition = view.layout().partitioning.of(&update.key);
    let quorums = |w| write_quorums(view, partition, &Options { w, ..Options::default() }, &update.zone);
    let own = quorums(update.w)?;
    let majorities = quorums(Quorum::Majority)?;
    let mut all = own.iter().chain(&majorities);
    if update.new_bytes().is_some() && all.any(|quorum| view.lacks_space_among(&quorum.replicas, quorum.required)) {
        return Err(Failure::DiskFull);
    }
    Ok(own.iter().map(|quorum| quorum.required).min().unwrap_or_default())
}
