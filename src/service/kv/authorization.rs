//! Decides whether a caller may use keys at present: by its grants, the unfinished restores and the node's majority.

use super::key_value::KeyValueService;
use crate::auth::{AccessDenied, Caller};
use dunlin_api::{Consistency, Role};
use dunlin_core::replication::Sloppiness;
use dunlin_model::base::{Key, KeyPrefix};
use dunlin_model::policy::Quorum;

/// The access of one caller to the keys.
pub(crate) struct KeyAccess<'a> {
    service: &'a KeyValueService,
    caller: &'a Caller,
}

impl<'a> KeyAccess<'a> {
    pub(crate) fn new(service: &'a KeyValueService, caller: &'a Caller) -> Self {
        KeyAccess { service, caller }
    }

    /// Like [`Caller::authorize_key`], but also fails while the key is unavailable to the caller.
    pub(crate) fn authorize_key(&self, role: Role, key: &Key) -> Result<(), AccessDenied> {
        self.caller.authorize_key(role, key)?;
        let authenticator = self.service.authenticator();
        authenticator.rules().restores.check_key(self.caller, key.as_bytes())?;
        match authenticator.check_majority(self.caller) {
            Err(_) if self.has_weak_quorums(key.as_bytes()) => Ok(()),
            result => result,
        }
    }

    /// Like [`Caller::authorize`], but also fails while any key with `prefix` is unavailable to the caller.
    pub(crate) fn authorize_prefix(&self, role: Role, prefix: &[u8]) -> Result<(), AccessDenied> {
        self.caller.authorize(role, prefix)?;
        self.check_available(prefix)
    }

    /// Fails while any key with `prefix` is unavailable to the caller.
    pub(super) fn check_available(&self, prefix: &[u8]) -> Result<(), AccessDenied> {
        let authenticator = self.service.authenticator();
        let rules = authenticator.rules();
        rules.restores.check_prefix(self.caller, prefix)?;
        let mut prefixes = rules.namespaces.within(prefix).map(KeyPrefix::as_bytes).chain([prefix]);
        match authenticator.check_majority(self.caller) {
            Err(_) if prefixes.all(|prefix| self.has_weak_quorums(prefix)) => Ok(()),
            result => result,
        }
    }

    /// Returns whether a node that is cut off still serves some keys.
    pub(crate) fn has_any_weak_quorums(&self) -> bool {
        let rules = self.service.authenticator().rules();
        let mut prefixes = rules.namespaces.iter().map(|(prefix, _)| prefix.as_bytes()).chain([&[][..]]);
        prefixes.any(|prefix| self.has_weak_quorums(prefix))
    }

    /// Returns whether an admin has chosen to serve the keys with `prefix` without a majority. The options of a request
    /// do not count, because the holder of a revoked credential chooses them.
    fn has_weak_quorums(&self, prefix: &[u8]) -> bool {
        let defaults = self.service.defaults_of(prefix);
        let status = self.service.core().status();
        let is_partial = [defaults.r, defaults.w].into_iter().any(|quorum| match quorum {
            Quorum::LocalMajority => {
                status.members.iter().zip(status.members.iter().skip(1)).any(|(one, next)| one.zone != next.zone)
            }
            _ => quorum.at_least_majority(status.replicas) != quorum,
        });
        let is_eventual = self.service.core().consistency().of(prefix) == Consistency::Eventual;
        is_eventual && (is_partial || defaults.sloppiness == Sloppiness::Sloppy)
    }
}
