//! The outcomes that a repeated commit can still return.

use crate::replication::Outcome;
use dunlin_model::base::Tenant;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of outcomes of one tenant.
const MAX_TENANT_OUTCOMES: usize = 65_536;

/// Maximum number of all outcomes. It leaves room that one tenant cannot take from the others.
const MAX_OUTCOMES: usize = 2 * MAX_TENANT_OUTCOMES;

/// The user of each recently ended transaction, and the outcome of committing it. The oldest are removed first.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    by_number: BTreeMap<u64, (String, Outcome)>,
    by_tenant: BTreeMap<Tenant, BTreeSet<u64>>,
}

impl Outcomes {
    pub(super) fn get(&self, number: u64) -> Option<&(String, Outcome)> {
        self.by_number.get(&number)
    }

    pub(super) fn insert(&mut self, number: u64, user: String, outcome: Outcome) {
        let own = self.by_tenant.entry(Tenant::named(&user)).or_default();
        own.insert(number);
        self.by_number.insert(number, (user, outcome));
        if own.len() > MAX_TENANT_OUTCOMES
            && let Some(oldest) = own.pop_first()
        {
            self.by_number.remove(&oldest);
        }
        if self.by_number.len() > MAX_OUTCOMES
            && let Some((oldest, (user, _))) = self.by_number.pop_first()
        {
            let tenant = Tenant::named(&user);
            let numbers = self.by_tenant.entry(tenant).or_default();
            numbers.remove(&oldest);
            if numbers.is_empty() {
                self.by_tenant.remove(&tenant);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::Failure;

    #[test]
    fn tenant_at_its_limit_displaces_only_its_own_outcomes() {
        let mut outcomes = Outcomes::default();
        for number in 0..=MAX_OUTCOMES as u64 {
            let user = if number == 0 { "bob" } else { "eve" };
            outcomes.insert(number, user.to_owned(), Outcome::Failed(Failure::NotReady));
        }
        assert!(outcomes.get(0).is_some());
        assert_eq!(outcomes.by_number.len(), MAX_TENANT_OUTCOMES + 1);
    }
}
