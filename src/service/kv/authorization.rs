//! Decides whether a caller may use keys at present: by its grants, the unfinished restores and the node's majority.

use super::key_value::KeyValueService;
use crate::auth::{AccessDenied, Caller};
use dunlin_api::{Consistency, Role};
use dunlin_core::replication::Sloppiness;
use dunlin_model::base::Key;

impl KeyValueService {
    /// Like [`Caller::authorize_key`], but also fails while the key is unavailable to `caller`.
    pub(crate) fn authorize_key(&self, caller: &Caller, role: Role, key: &Key) -> Result<(), AccessDenied> {
        caller.authorize_key(role, key)?;
        self.authenticator().rules().restores.check_key(caller, key.as_bytes())?;
        match self.authenticator().check_majority(caller) {
            Err(_) if self.has_weak_quorums(key.as_bytes()) => Ok(()),
            result => result,
        }
    }

    /// Like [`Caller::authorize`], but also fails while any key with `prefix` is unavailable to `caller`.
    pub(crate) fn authorize_prefix(&self, caller: &Caller, role: Role, prefix: &[u8]) -> Result<(), AccessDenied> {
        caller.authorize(role, prefix)?;
        self.check_available(caller, prefix)
    }

    /// Fails while any key with `prefix` is unavailable to `caller`.
    pub(super) fn check_available(&self, caller: &Caller, prefix: &[u8]) -> Result<(), AccessDenied> {
        let rules = self.authenticator().rules();
        rules.restores.check_prefix(caller, prefix)?;
        let mut prefixes = rules.namespaces.within(prefix).map(|nested| nested.as_bytes()).chain([prefix]);
        match self.authenticator().check_majority(caller) {
            Err(_) if prefixes.all(|prefix| self.has_weak_quorums(prefix)) => Ok(()),
            result => result,
        }
    }

    /// Returns whether an admin has chosen to serve the keys with `prefix` without a majority. The options of a request
    /// do not count, because the holder of a revoked credential chooses them.
    fn has_weak_quorums(&self, prefix: &[u8]) -> bool {
        let (defaults, replicas) = (self.defaults_of(prefix), self.core().status().replicas);
        let is_partial = [defaults.r, defaults.w].iter().any(|quorum| quorum.at_least_majority(replicas) != *quorum);
        let is_eventual = self.core().consistency().of(prefix) == Consistency::Eventual;
        is_eventual && (is_partial || defaults.sloppiness == Sloppiness::Sloppy)
    }
}
