//! Shares a limited resource between users.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// All tenants together may hold this multiple of a limit, while one of them holds more than its share.
const OVERCOMMIT_FACTOR: usize = 2;

/// The user or token to which work is charged. It is the same on all nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Tenant(u64);

/// The amounts of one resource that tenants hold.
///
/// A tenant may take whatever is free. If nothing is, it may still take an equal share of the limit, so it never has to
/// wait for another tenant. The total is then above the limit, and tenants above their share get no more.
#[derive(Debug, Clone)]
pub struct Shares {
    limit: usize,
    total: usize,
    held: BTreeMap<Tenant, usize>,
}

impl Tenant {
    /// The node's own work, and all clients of a cluster without users and tokens. This is the default.
    pub const SYSTEM: Tenant = Tenant(0);
    /// The connections whose first request has not been authenticated yet.
    pub const CONNECTING: Tenant = Tenant(1);
    /// All clients without valid credentials.
    pub const UNAUTHENTICATED: Tenant = Tenant(2);

    /// Returns the tenant of the caller with this name. The part after a colon, which identifies one of its scoped tokens,
    /// is ignored.
    pub fn named(name: &str) -> Tenant {
        let name = name.split_once(':').map_or(name, |(creator, _)| creator);
        Tenant(xxh3_64(name.as_bytes()))
    }
}

impl Shares {
    /// Creates the accounts of an unused resource of `limit` units.
    pub fn new(limit: usize) -> Shares {
        Shares { limit, total: 0, held: BTreeMap::new() }
    }

    /// Returns whether `tenant` may take one unit of a resource of which each item of `holders` has one.
    pub fn allows_one(limit: usize, holders: impl Iterator<Item = Tenant>, tenant: Tenant) -> bool {
        let mut shares = Shares::new(limit);
        for holder in holders {
            shares.add(holder, 1);
        }
        shares.shortfall(tenant, 1) == 0
    }

    /// Returns the units that `tenant` must release before it may take `amount` more. Zero means that it may take them now.
    pub fn shortfall(&self, tenant: Tenant, amount: usize) -> usize {
        let total = self.total.saturating_add(amount);
        if total <= self.limit || amount == 0 {
            return 0;
        }
        let held = self.held(tenant);
        let share = self.limit / (self.held.len() + usize::from(held == 0));
        // A single request may exceed the share.
        let above_share = held.saturating_add(amount).saturating_sub(share.max(amount.min(self.limit)));
        (total - self.limit).min(above_share.max(total.saturating_sub(self.limit.saturating_mul(OVERCOMMIT_FACTOR))))
    }

    /// Records that `tenant` has taken `amount` units.
    pub fn add(&mut self, tenant: Tenant, amount: usize) {
        if amount > 0 {
            self.total += amount;
            *self.held.entry(tenant).or_default() += amount;
        }
    }

    /// Records that `tenant` has released `amount` of its units.
    pub fn remove(&mut self, tenant: Tenant, amount: usize) {
        let Some(held) = self.held.get_mut(&tenant) else { return };
        *held -= amount;
        self.total -= amount;
        if *held == 0 {
            self.held.remove(&tenant);
        }
    }

    /// Returns the units that `tenant` holds.
    pub fn held(&self, tenant: Tenant) -> usize {
        self.held.get(&tenant).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_tenants_get_equal_shares_until_twice_the_limit() {
        let mut shares = Shares::new(120);
        let taken = [1, 2, 3, 4, 5].map(Tenant).map(|tenant| {
            while shares.shortfall(tenant, 1) == 0 {
                shares.add(tenant, 1);
            }
            shares.held(tenant)
        });
        assert_eq!(taken, [120, 60, 40, 20, 0]);
        shares.remove(Tenant(1), 50);
        assert_eq!([1, 5].map(|tenant| shares.shortfall(Tenant(tenant), 1)), [41, 0]);
    }
}
