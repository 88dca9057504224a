//! The rate limit of the request log.

use dunlin_model::base::Tenant;
use std::collections::BTreeSet;

/// Maximum number of lines per second for all callers together.
const MAX_LINES_PER_SECOND: usize = 100;

/// Allows one line per second for each caller, operation and status.
#[derive(Debug, Default)]
pub(crate) struct LogLimit {
    second: u64,
    logged: BTreeSet<(Tenant, &'static str, u16)>,
    suppressed: u64,
}

impl LogLimit {
    /// Returns `None` to suppress a line, and otherwise the number of lines suppressed since the previous one.
    pub(crate) fn admit(&mut self, tenant: Tenant, operation: &'static str, status: u16, second: u64) -> Option<u64> {
        if std::mem::replace(&mut self.second, second) != second {
            self.logged.clear();
        }
        // A client can cause client errors in any operation and create any number of scoped tokens. Neither may let it
        // use up the total.
        let operation = if (400..500).contains(&status) { "" } else { operation };
        if self.logged.len() < MAX_LINES_PER_SECOND && self.logged.insert((tenant.user(), operation, status)) {
            return Some(std::mem::take(&mut self.suppressed));
        }
        self.suppressed += 1;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn noisy_caller_hides_no_other_caller_or_kind() {
        let mut limit = LogLimit::default();
        let mut admit =
            |name: &str, operation, status, second| limit.admit(Tenant::named(name), operation, status, second);
        assert_eq!((0..1_000).filter_map(|_| admit("user a", "put", 507, 1)).count(), 1);
        assert_eq!(admit("user b", "put", 507, 1), Some(999));
        assert_eq!(admit("user a", "put", 504, 1), Some(0));
        assert_eq!(admit("user a", "delete", 504, 1), Some(0));
        assert_eq!(admit("user a", "put", 507, 2), Some(0));
        let logged = (0..1_000).filter_map(|user| admit(&format!("user {user}"), "put", 504, 3)).count();
        assert_eq!(logged, MAX_LINES_PER_SECOND);
    }
}
