//! A semaphore that no tenant can exhaust for the others.

use super::{KeyedLock, current_tenant, lock};
use dunlin_model::base::{Shares, Tenant};
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// Grants units to the current tenant by the rule of [`Shares`]. Clones share the units.
#[derive(Debug, Clone)]
pub struct FairSemaphore(Arc<State>);

#[derive(Debug)]
struct State {
    shares: Mutex<Shares>,
    waiting: KeyedLock<Tenant>,
    released: Notify,
}

/// Holds units until it is dropped.
#[derive(Debug)]
pub struct Permit {
    state: Arc<State>,
    tenant: Tenant,
    amount: usize,
}

impl FairSemaphore {
    /// Creates a semaphore with `limit` units.
    pub fn new(limit: usize) -> FairSemaphore {
        FairSemaphore(Arc::new(State {
            shares: Shares::new(limit).into(),
            waiting: KeyedLock::default(),
            released: Notify::new(),
        }))
    }

    /// Takes `amount` units if the tenant may have them now, even if others are waiting.
    pub fn try_acquire(&self, amount: usize) -> Option<Permit> {
        let tenant = current_tenant();
        let mut shares = lock(&self.0.shares);
        if shares.shortfall(tenant, amount) != 0 {
            return None;
        }
        shares.add(tenant, amount);
        Some(Permit { state: Arc::clone(&self.0), tenant, amount })
    }

    /// Waits for `amount` units, which must not exceed the limit. The calls of one tenant complete in order. Cancel-safe.
    pub async fn acquire(&self, amount: usize) -> Permit {
        let tenant = current_tenant();
        // Joining the queue costs an allocation, and a batch calls this for each key.
        if !self.0.waiting.is_locked(&tenant)
            && let Some(permit) = self.try_acquire(amount)
        {
            return permit;
        }
        let _first = self.0.waiting.lock(tenant).await;
        loop {
            let released = self.0.released.notified();
            if let Some(permit) = self.try_acquire(amount) {
                return permit;
            }
            released.await;
        }
    }

    /// Returns the units that all tenants hold.
    pub fn taken(&self) -> usize {
        lock(&self.0.shares).total()
    }

    /// Returns the units that the tenant must release before it gets `amount` more.
    pub fn shortfall(&self, amount: usize) -> usize {
        lock(&self.0.shares).shortfall(current_tenant(), amount)
    }
}

impl Permit {
    /// Takes over the units of `other`, which must have the same semaphore and tenant.
    pub fn merge(&mut self, mut other: Permit) {
        self.amount += std::mem::take(&mut other.amount);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.amount > 0 {
            lock(&self.state.shares).remove(self.tenant, self.amount);
            self.state.released.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fairness::as_tenant;
    use futures_util::FutureExt;
    use std::pin::pin;

    #[test]
    fn tenant_waits_only_for_its_own_permits() {
        let semaphore = FairSemaphore::new(4);
        let acquire = |name, amount| as_tenant(Tenant::named(name), semaphore.acquire(amount));
        let (all, mut more) = (acquire("eve", 4).now_or_never().unwrap(), pin!(acquire("eve", 1)));
        assert!(more.as_mut().now_or_never().is_none());
        let _share = acquire("bob", 2).now_or_never().unwrap();
        drop(all);
        assert!(more.now_or_never().is_some());
    }
}
