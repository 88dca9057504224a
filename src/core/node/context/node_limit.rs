//! Limits that apply to all shards of a node together.

use dunlin_model::base::{Shares, Tenant};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A resource of the node that tenants share as [`Shares`] describes. Clones refer to the same resource.
#[derive(Debug, Clone)]
pub(crate) struct NodeLimit(Arc<Mutex<Shares>>);

/// Units of a [`NodeLimit`]. Dropping the permit releases them.
#[derive(Debug)]
pub(crate) struct Permit {
    limit: NodeLimit,
    tenant: Tenant,
    units: usize,
}

impl NodeLimit {
    pub(crate) fn new(units: usize) -> NodeLimit {
        NodeLimit(Arc::new(Mutex::new(Shares::new(units))))
    }

    /// Takes `units`, or returns `None` if they exceed the tenant's share.
    pub(crate) fn try_acquire(&self, tenant: Tenant, units: usize) -> Option<Permit> {
        let mut shares = self.shares();
        if shares.shortfall(tenant, units) > 0 {
            return None;
        }
        shares.add(tenant, units);
        Some(Permit { limit: self.clone(), tenant, units })
    }

    fn shares(&self) -> MutexGuard<'_, Shares> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.limit.shares().remove(self.tenant, self.units);
    }
}
