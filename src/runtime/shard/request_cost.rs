//! Estimates the work of a request in slots, so that large requests cannot fill the log's queue and those of the peers.

use super::concurrency_limiter::Claim;
use dunlin_core::replication::{
    ClientRequest, InteractiveOperation, Operation, Outcome, StrongOperation, StrongOutcome,
};
use dunlin_model::base::{Key, Tenant, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// A request takes one more slot for this many bytes. The default slots then cover half of a peer's send queue.
const BYTES_PER_SLOT: usize = 32 << 10;

/// Replaces [`BYTES_PER_SLOT`] while several users are active, because large requests then delay other users.
const SHARED_BYTES_PER_SLOT: usize = 8 << 10;

/// A user counts as active for this long after a request.
const ACTIVE_TIME: Duration = Duration::from_secs(1);

/// The slots for beginning an exclusive transaction, which takes a round in every partition.
const EXCLUSIVE_SLOTS: usize = 64;

/// The slots for an interactive commit, whose size its own node limits, and for a page of a listing.
const MULTI_KEY_SLOTS: usize = 4;

/// Maximum number of tenants whose read size is remembered. At the limit all are forgotten.
const MAX_READERS: usize = 1024;

/// Returns the size of a key's local record in bytes.
pub(super) type RecordSizes<'a> = &'a dyn Fn(&Key) -> usize;

/// Estimates the cost of requests. The size of a read is estimated from the tenant's recent large reads, because a record
/// may be compressed or on another node.
#[derive(Debug, Default)]
pub(super) struct RequestCosts {
    read_bytes: BTreeMap<Tenant, usize>,
    /// The user that sent the most recent request.
    last_user: Tenant,
    /// The time until which `last_user` counts as active.
    active_until: Time,
    /// The time until which more than one user counts as active.
    shared_until: Time,
}

impl RequestCosts {
    pub(super) fn claim(
        &mut self,
        request: &ClientRequest,
        tenant: Tenant,
        now: Time,
        sizes: RecordSizes<'_>,
    ) -> Claim {
        if tenant != Tenant::SYSTEM {
            if std::mem::replace(&mut self.last_user, tenant.user()) != tenant.user() {
                self.shared_until = self.active_until;
            }
            self.active_until = now + ACTIVE_TIME;
        }
        let unit = if now < self.shared_until { SHARED_BYTES_PER_SLOT } else { BYTES_PER_SLOT };
        let read_slots = self.read_bytes.get(&tenant.user()).map_or(0, |bytes| bytes / unit);
        let slots = match request {
            ClientRequest::Command(command) => match &command.operation {
                Operation::Write { content, .. } => {
                    1 + content.as_ref().map_or(0, |content| content.value.len() / unit)
                }
                Operation::Patch(change, _) => 1 + change.patch.bytes() / unit + read_slots,
                Operation::Get | Operation::Counter(_) | Operation::Increment { .. } | Operation::Touch(_) => {
                    1 + read_slots
                }
            },
            ClientRequest::List(_) | ClientRequest::Changes(_) => MULTI_KEY_SLOTS,
            ClientRequest::Strong(command) => match &command.operation {
                StrongOperation::Execute(transaction) => {
                    transaction.keys().len().max(1) + transaction.new_bytes().unwrap_or(0) / unit + read_slots
                }
                StrongOperation::ReadHistory(_) => MULTI_KEY_SLOTS,
                StrongOperation::Begin { exclusive: Some(_), .. } => EXCLUSIVE_SLOTS,
                StrongOperation::Continue(request)
                    if matches!(request.operation, InteractiveOperation::Commit { .. }) =>
                {
                    MULTI_KEY_SLOTS
                }
                _ => 1 + read_slots,
            },
        };
        // The lookup would bypass the prefetching of the index, so it is left out where no user needs protection.
        let stored = if tenant == Tenant::SYSTEM { 0 } else { stored_bytes(request, sizes) };
        Claim { tenant, slots: slots.max(stored / unit) }
    }

    pub(super) fn observe(&mut self, outcome: &Outcome, tenant: Tenant) {
        if matches!(outcome, Outcome::Failed(_)) {
            return;
        }
        let bytes = read_bytes(outcome).max(self.read_bytes.remove(&tenant.user()).unwrap_or(0) / 8 * 7);
        if self.read_bytes.len() >= MAX_READERS {
            self.read_bytes.clear();
        }
        if bytes >= SHARED_BYTES_PER_SLOT {
            self.read_bytes.insert(tenant.user(), bytes);
        }
    }
}

fn stored_bytes(request: &ClientRequest, sizes: RecordSizes<'_>) -> usize {
    match request {
        ClientRequest::Command(command) => sizes(&command.key),
        ClientRequest::Strong(command) => match &command.operation {
            StrongOperation::Execute(transaction) => transaction.keys().into_iter().map(sizes).sum(),
            _ => 0,
        },
        ClientRequest::List(_) | ClientRequest::Changes(_) => 0,
    }
}

fn read_bytes(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Read(read) => read.state.versions.iter().map(|version| version.content.value.len()).sum(),
        Outcome::Explained(outcome, _) => read_bytes(outcome),
        Outcome::Strong(StrongOutcome::Executed { results, .. }) => results.iter().map(read_bytes).sum(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::replication::{Command, Options};

    #[test]
    fn read_of_a_large_record_costs_more_while_another_user_is_active() {
        let get = ClientRequest::Command(Box::from(Command {
            key: Key::new("k").unwrap(),
            operation: Operation::Get,
            options: Options::default(),
        }));
        let mut costs = RequestCosts::default();
        let requests = [("eve", 1), ("bob", 1), ("eve", 1), ("eve", 3)];
        let slots = requests
            .map(|(user, second)| costs.claim(&get, Tenant::named(user), Time(second * 1_000_000), &|_| 1 << 20).slots);
        assert_eq!(slots, [32, 128, 128, 32]);
    }
}
