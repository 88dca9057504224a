//! The results of listings and backups, and their comparison with the histories of the writers.

use crate::checkers::{
    ObservedPage, ObservedRead, Property, Violation, check_accurate_errors, check_integrity, check_listing,
    check_resurrected, check_stale,
};
use crate::oracle::{Oracle, write_of};
use dunlin_core::listing::ListingError;
use dunlin_core::replication::{Failure, Sibling};
use dunlin_model::base::{Key, Time};
use dunlin_store::{KeyPage, KeyQuery, PageEnd};
use std::collections::BTreeMap;

/// The values of each key that has any.
pub(crate) type Values = BTreeMap<Key, Vec<Sibling>>;

/// The result of a job that has succeeded, or of one of its pages.
pub(crate) struct Observation {
    pub(crate) query: KeyQuery,
    pub(crate) values: Values,
    pub(crate) guarantee: Guarantee,
    /// The earliest time to which the values may belong.
    pub(crate) begun: Time,
}

/// How an observation must relate to the writes.
pub(crate) enum Guarantee {
    /// Each key is like a separate read.
    Listing {
        /// The quorum for eventual keys, or 0 if they may be stale.
        reads: usize,
        /// The zone of a local quorum.
        zone: Option<u8>,
        may_omit_strong_keys: bool,
    },
    /// All strong keys are from one instant, except the one that the transaction has hidden with its own write.
    Transaction { written: Option<Key> },
    /// All strong keys are from one instant, except values that may have expired by then.
    Snapshot,
}

/// Why a job has no result.
#[derive(Debug)]
pub(crate) enum JobError {
    Failed(Failure),
    /// The writers have ended every pause of a backup.
    Interrupted,
    Violation(Violation),
}

impl From<ListingError> for JobError {
    fn from(error: ListingError) -> JobError {
        match error {
            ListingError::Failed(failure) => JobError::Failed(failure),
            other => JobError::Violation(Violation::new(Property::AccurateErrors, other.to_string())),
        }
    }
}

impl From<Violation> for JobError {
    fn from(violation: Violation) -> JobError {
        JobError::Violation(violation)
    }
}

impl Observation {
    /// Checks the listed and the omitted ones of the eventual `keys`.
    pub(crate) fn check_eventual(&self, oracle: &Oracle, keys: &[Key], ended: Time) -> Vec<Violation> {
        let Guarantee::Listing { reads, zone, .. } = self.guarantee else { return Vec::new() };
        let begun = self.begun;
        let listed = self.values.keys().filter(|key| keys.contains(key)).cloned().collect();
        let page = &KeyPage { keys: listed, reach: PageEnd::End, ..KeyPage::default() };
        let query = &KeyQuery { limit: usize::MAX, ..self.query.clone() };
        let mut violations = Vec::new();
        // A query for the value of a strong or chunked key omits all eventual keys.
        let wanted = query.filter.as_ref().and_then(|filter| filter.value.as_ref());
        if wanted.is_none_or(|value| write_of(value).is_some()) {
            violations = check_listing(oracle, keys, &ObservedPage { query, page, reads, zone, begun, ended });
        }
        for (key, name) in keys.iter().enumerate() {
            let Some(siblings) = self.values.get(name) else { continue };
            let (writes, corrupt) =
                check_integrity(oracle, key, siblings.iter().map(|sibling| sibling.content.value.as_ref()));
            violations.extend(corrupt);
            violations.extend(check_accurate_errors(oracle, key, &writes));
            let read = ObservedRead { key, writes, reads, zone, strict: true, begun, ended };
            violations.extend(check_resurrected(oracle, &read));
            violations.extend(check_stale(oracle, &read));
        }
        for violation in &mut violations {
            violation.detail += &format!(", in a listing of {:?} from {begun:?} on", self.query.prefix);
        }
        violations
    }
}
