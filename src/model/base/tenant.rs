//! Shares a limited resource between users.

use super::caller_name::ScopedName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// All tenants together may hold this multiple of a limit, while one of them holds more than its share.
const OVERCOMMIT_FACTOR: usize = 2;

/// The scoped tokens of one user are hashed into this many tenants, which bounds the number of its queues (stochastic
/// fairness queueing; McKenney, 1990).
const SCOPED_TENANTS: u64 = 63;

/// The low bits of a tenant identify the user. The others number its scoped tenants from 1.
const USER_BITS: u32 = 58;

/// Applies to a scoped tenant.
const SCOPED_RESERVE: Reserve = Reserve { share_divisor: 16, excess_divisor: 4 };

/// Applies to a user whose scoped tenants hold units. It extends beyond their reserve, and leaves half of the limit to
/// other users.
const CREATOR_RESERVE: Reserve = Reserve { share_divisor: 4, excess_divisor: 2 };

/// The units that a tenant may take after other tenants of its user have used up the share of that user.
struct Reserve {
    /// The tenant may hold the limit divided by this.
    share_divisor: usize,
    /// The total may exceed the limit by the limit divided by this.
    excess_divisor: usize,
}

/// The user, token or group of scoped tokens to which work is charged. It is the same on all nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Tenant(u64);

/// The amounts of one resource that tenants hold.
///
/// A tenant may take whatever is free. If nothing is, it may still take an equal share of the limit, so it never has to
/// wait for another tenant. The total is then above the limit, and tenants above their share get no more.
///
/// Scoped tenants count toward the share of their user, who can create any number of tokens. Smaller reserves protect them
/// and the user from each other.
#[derive(Debug, Clone)]
pub struct Shares {
    limit: usize,
    total: usize,
    /// The units of each user, including those of its scoped tenants.
    held: BTreeMap<Tenant, usize>,
    /// The units of each scoped tenant, and their sum under the tenant of each user.
    scoped: BTreeMap<Tenant, usize>,
}

impl Tenant {
    /// The node's own work, and all clients of a cluster without users and tokens. This is the default.
    pub const SYSTEM: Tenant = Tenant(0);
    /// The connections whose first request has not been authenticated yet.
    pub const CONNECTING: Tenant = Tenant(1);
    /// All clients without valid credentials.
    pub const UNAUTHENTICATED: Tenant = Tenant(2);

    /// Returns the tenant of the caller with this name. The id of a scoped token is ignored, so a visitor gains nothing
    /// from more tokens for the same prefixes.
    pub fn named(name: &str) -> Tenant {
        let Ok(ScopedName { creator, scope, .. }) = name.parse() else {
            return Tenant(xxh3_64(name.as_bytes())).user();
        };
        let number = 1 + xxh3_64(format!("scoped {scope:04x}").as_bytes()) % SCOPED_TENANTS;
        Tenant(Tenant::named(&creator.to_string()).0 | (number << USER_BITS))
    }

    /// Returns the tenant of the creator for a scoped tenant, and otherwise this one.
    pub fn user(self) -> Tenant {
        Tenant(self.0 & ((1 << USER_BITS) - 1))
    }

    /// Returns whether this is a tenant of scoped tokens.
    pub fn is_scoped(self) -> bool {
        self != self.user()
    }
}

impl Shares {
    /// Creates the accounts of an unused resource of `limit` units.
    pub fn new(limit: usize) -> Shares {
        Shares { limit, total: 0, held: BTreeMap::new(), scoped: BTreeMap::new() }
    }

    /// Returns whether `tenant` may take one unit of a resource of which each item of `holders` has one.
    pub fn allows_one(limit: usize, holders: impl Iterator<Item = Tenant>, tenant: Tenant) -> bool {
        let mut shares = Shares::new(limit);
        for holder in holders {
            shares.add(holder, 1);
        }
        shares.shortfall(tenant, 1) == 0
    }

    /// Returns the units of all tenants.
    pub fn total(&self) -> usize {
        self.total
    }

    /// Returns the units that `tenant` must release before it may take `amount` more. Zero means that it may take them now.
    pub fn shortfall(&self, tenant: Tenant, amount: usize) -> usize {
        let total = self.total.saturating_add(amount);
        if total <= self.limit || amount == 0 {
            return 0;
        }
        let excess = |held: usize, share: usize, max_total: usize| {
            // A single request may exceed the share.
            let above_share = held.saturating_add(amount).saturating_sub(share.max(amount.min(self.limit)));
            (total - self.limit).min(above_share.max(total.saturating_sub(max_total)))
        };
        let held = self.held(tenant);
        let share = self.limit / (self.held.len() + usize::from(held == 0));
        let of_user = excess(held, share, self.limit.saturating_mul(OVERCOMMIT_FACTOR));
        let held_alone = self.held_alone(tenant);
        if held_alone == held {
            return of_user;
        }
        let reserve = if tenant.is_scoped() { SCOPED_RESERVE } else { CREATOR_RESERVE };
        let max_total = self.limit.saturating_add(self.limit / reserve.excess_divisor);
        of_user.min(excess(held_alone, self.limit / reserve.share_divisor, max_total))
    }

    /// Records that `tenant` has taken `amount` units.
    pub fn add(&mut self, tenant: Tenant, amount: usize) {
        if amount > 0 {
            self.total += amount;
            *self.held.entry(tenant.user()).or_default() += amount;
            if tenant.is_scoped() {
                *self.scoped.entry(tenant).or_default() += amount;
                *self.scoped.entry(tenant.user()).or_default() += amount;
            }
        }
    }

    /// Records that `tenant` has released `amount` of its units.
    pub fn remove(&mut self, tenant: Tenant, amount: usize) {
        self.total -= subtract(&mut self.held, tenant.user(), amount);
        if tenant.is_scoped() {
            subtract(&mut self.scoped, tenant, amount);
            subtract(&mut self.scoped, tenant.user(), amount);
        }
    }

    /// Returns the units that the user of `tenant` and all its scoped tenants hold.
    pub fn held(&self, tenant: Tenant) -> usize {
        self.held.get(&tenant.user()).copied().unwrap_or(0)
    }

    /// Returns the units that `tenant` itself holds.
    pub fn held_alone(&self, tenant: Tenant) -> usize {
        let scoped = self.scoped.get(&tenant).copied().unwrap_or(0);
        if tenant.is_scoped() { scoped } else { self.held(tenant) - scoped }
    }
}

/// Returns `amount`, or 0 if `tenant` has no account.
fn subtract(accounts: &mut BTreeMap<Tenant, usize>, tenant: Tenant, amount: usize) -> usize {
    let Some(held) = accounts.get_mut(&tenant) else { return 0 };
    *held -= amount;
    if *held == 0 {
        accounts.remove(&tenant);
    }
    amount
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

    #[test]
    fn scoped_tenants_leave_units_for_each_other_for_their_creator_and_for_other_users() {
        let mut shares = Shares::new(160);
        let numbers: [(u64, u64); 8] = [(7, 1), (7, 2), (7, 3), (7, 4), (7, 5), (7, 6), (7, 0), (8, 0)];
        let tenants = numbers.map(|(user, number)| Tenant(user | (number << USER_BITS)));
        let taken = tenants.map(|tenant| {
            while shares.shortfall(tenant, 1) == 0 {
                shares.add(tenant, 1);
            }
            shares.held_alone(tenant)
        });
        assert_eq!(taken, [160, 10, 10, 10, 10, 0, 40, 80]);
        for (tenant, amount) in tenants.into_iter().zip(taken) {
            shares.remove(tenant, amount);
        }
        assert_eq!((shares.total, shares.held.len(), shares.scoped.len()), (0, 0, 0));
    }
}
