//! Keeps the charges of a write until the core has finished it, even if its client disconnects.

use super::exchange::Charge;
use crate::cluster::admissions::Admission;
use std::sync::Arc;

tokio::task_local! {
    static CHARGES: SharedCharges;
}

/// The quota charges of one write. They are released when the last clone is dropped. The default has none.
#[derive(Debug, Clone, Default)]
pub struct SharedCharges {
    _charges: Option<Arc<Vec<Charge>>>,
    _admission: Option<Admission>,
}

impl SharedCharges {
    /// Returns the charges of the enclosing [`with_charges`], if any.
    pub(crate) fn current() -> SharedCharges {
        CHARGES.try_with(SharedCharges::clone).unwrap_or_default()
    }

    /// Keeps `admission` for as long as the charges.
    pub(crate) fn with_admission(self, admission: Admission) -> SharedCharges {
        SharedCharges { _admission: Some(admission), ..self }
    }
}

/// Runs `write`, and attaches `charges` to each request that it submits to the core.
pub fn with_charges<F: Future>(charges: Vec<Charge>, write: F) -> impl Future<Output = F::Output> {
    let shared = if charges.is_empty() { None } else { Some(Arc::new(charges)) };
    CHARGES.scope(SharedCharges { _charges: shared, _admission: None }, write)
}
