//! Decides which operations of a batch may run, given the results of the earlier ones.
//!
//! A client repeats the operations that have failed. For that to have the result of one execution in order, a write must
//! not pass an earlier operation on its key that a repeat would still run. An operation is refused here, before it
//! starts, or not at all.

use super::error::ServiceError;
use dunlin_core::replication::{Failure, IdempotencyKey, TransactionError};
use dunlin_model::base::{Key, KeyPrefix};
use std::collections::BTreeMap;

/// What an operation does to the value of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Read,
    /// Builds on the value.
    Update,
    /// Overwrites or deletes the value.
    Replace,
}

/// The state of one batch. Each key must have at most one operation between [`Self::admit`] and its result.
#[derive(Debug)]
pub(super) struct KeyOrder {
    idempotency_key: Option<IdempotencyKey>,
    /// The error of all further gets, once the response has no room for values.
    no_room: Option<ServiceError>,
    /// Has no entry for a key unless it needs one, because most batches need none.
    keys: BTreeMap<Key, KeyState>,
}

#[derive(Debug, Default)]
struct KeyState {
    /// The error of all further writes.
    refusal: Option<ServiceError>,
    /// Whether a get has omitted the value because of its size.
    is_truncated: bool,
    /// That of the last write. Each write of a key has its own.
    idempotency_key: Option<IdempotencyKey>,
}

impl KeyOrder {
    pub(super) fn new(idempotency_key: Option<IdempotencyKey>) -> KeyOrder {
        KeyOrder { idempotency_key, no_room: None, keys: BTreeMap::new() }
    }

    /// Returns the idempotency key with which an operation runs, or its refusal.
    pub(super) fn admit(&mut self, key: &Key, effect: Effect) -> Result<Option<IdempotencyKey>, ServiceError> {
        if effect == Effect::Read {
            return self.no_room.clone().map_or(Ok(None), Err);
        }
        match self.keys.get(key) {
            Some(KeyState { refusal: Some(refusal), .. }) => return Err(refusal.clone()),
            Some(KeyState { is_truncated: true, .. }) if effect == Effect::Replace => {
                let failure = TransactionError::Opaque(KeyPrefix::new(key.as_bytes())).into();
                return Err(ServiceError::Failed { failure, coordinator: None, context: None });
            }
            _ => {}
        }
        let Some(first) = self.idempotency_key else { return Ok(None) };
        let state = self.state(key);
        state.idempotency_key = Some(state.idempotency_key.map_or(first, |last| last.for_next_write()));
        Ok(state.idempotency_key)
    }

    /// Records that an operation has failed or was refused.
    pub(super) fn on_error(&mut self, key: &Key, effect: Effect, error: &ServiceError) {
        let failure = if let ServiceError::Failed { failure, .. } = error { Some(failure) } else { None };
        let is_final = match effect {
            Effect::Read => matches!(failure, Some(Failure::Transaction(TransactionError::IsLock(_)))),
            Effect::Update | Effect::Replace => self.idempotency_key.is_none() || is_recorded(error),
        };
        if is_final {
            return;
        }
        // The later writes do not run, so their error must not say that they have timed out or may have been applied.
        let has_timed_out =
            failure.is_some_and(|failure| !failure.nothing_written() || matches!(failure, Failure::ReadTimeout { .. }));
        let refusal = if has_timed_out { ServiceError::EarlierTimeout } else { error.clone() };
        self.state(key).refusal.get_or_insert(refusal);
    }

    /// Records that the result of a get lacks a value because of its size.
    pub(super) fn on_truncated(&mut self, key: &Key) {
        self.state(key).is_truncated = true;
    }

    /// Records that the response had no room for the result of a get.
    pub(super) fn on_no_room(&mut self, key: &Key, error: ServiceError) {
        self.on_error(key, Effect::Read, &error);
        self.no_room.get_or_insert(error);
    }

    fn state(&mut self, key: &Key) -> &mut KeyState {
        self.keys.entry(key.clone()).or_default()
    }
}

/// Returns whether the error of a write is in its idempotency record, so that every repeat gets it too.
fn is_recorded(error: &ServiceError) -> bool {
    use TransactionError::{NotIncrementable, OutcomeTooLarge, Patch, Siblings};
    matches!(
        error,
        ServiceError::PreconditionFailed { .. }
            | ServiceError::Failed {
                failure: Failure::Transaction(NotIncrementable(_) | Patch(..) | OutcomeTooLarge | Siblings(_)),
                ..
            }
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    /// What happens to an operation that the order admits.
    #[derive(Debug, Clone, Copy, PartialEq)]
    enum Fate {
        Runs,
        Overloaded,
        TimesOutBefore,
        TimesOutAfter,
        NoRoom,
    }

    /// The writes that each key has had, and the idempotency records, both as the positions of operations.
    #[derive(Default)]
    struct Store {
        writes: BTreeMap<u8, Vec<usize>>,
        records: Vec<(u8, IdempotencyKey, usize)>,
    }

    fn failed(failure: Failure) -> ServiceError {
        ServiceError::Failed { failure, coordinator: None, context: None }
    }

    /// Runs a batch once. Returns for each operation that has succeeded the writes of its key at that moment.
    fn attempt(
        store: &mut Store,
        operations: &[(u8, Effect)],
        fates: &[Fate],
        idempotency_key: Option<IdempotencyKey>,
    ) -> Vec<Option<Vec<usize>>> {
        let mut order = KeyOrder::new(idempotency_key);
        let mut results = Vec::new();
        for (position, (&(name, effect), &fate)) in operations.iter().zip(fates).enumerate() {
            let key = Key::new(vec![name]).unwrap();
            let result = order.admit(&key, effect).and_then(|own| {
                let writes = store.writes.entry(name).or_default();
                if effect != Effect::Read && !matches!(fate, Fate::Overloaded | Fate::TimesOutBefore) {
                    match store.records.iter().find(|record| (record.0, Some(record.1)) == (name, own)) {
                        Some(record) => assert_eq!(record.2, position, "a write has found the record of another"),
                        None => writes.push(position),
                    }
                    store.records.extend(own.map(|own| (name, own, position)));
                }
                match (fate, effect) {
                    (Fate::Overloaded, _) => Err(failed(Failure::Overloaded)),
                    (Fate::TimesOutBefore | Fate::TimesOutAfter, _) => {
                        Err(failed(Failure::Internal { in_doubt: true }))
                    }
                    _ => Ok(writes.clone()),
                }
            });
            match &result {
                Err(error) => order.on_error(&key, effect, error),
                Ok(_) if (fate, effect) == (Fate::NoRoom, Effect::Read) => {
                    order.on_no_room(&key, ServiceError::NoMemoryForValues);
                }
                Ok(_) => {}
            }
            results.push(result.ok().filter(|_| (fate, effect) != (Fate::NoRoom, Effect::Read)));
        }
        results
    }

    fn operations() -> impl Strategy<Value = Vec<(u8, Effect)>> {
        prop::collection::vec((0..3u8, prop::sample::select(&[Effect::Read, Effect::Update, Effect::Replace])), 1..12)
    }

    fn fates() -> impl Strategy<Value = Vec<Fate>> {
        let faults = &[Fate::Overloaded, Fate::TimesOutBefore, Fate::TimesOutAfter, Fate::NoRoom];
        prop::collection::vec(prop_oneof![4 => Just(Fate::Runs), 1 => prop::sample::select(faults)], 12)
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn no_write_passes_a_get_that_has_failed(operations in operations(), fates in fates()) {
            let mut store = Store::default();
            let results = attempt(&mut store, &operations, &fates, None);
            for (position, (name, effect)) in operations.iter().enumerate() {
                if *effect == Effect::Read && results[position].is_none() {
                    prop_assert!(store.writes.get(name).into_iter().flatten().all(|write| *write < position));
                }
            }
        }

        #[test]
        fn repeats_apply_each_write_once_and_in_order(
            operations in operations(),
            attempts in prop::collection::vec(fates(), 0..4),
        ) {
            let key = IdempotencyKey { id: [1; 32], fingerprint: [2; 32], claim: None, is_automatic: false };
            let (mut repeated, mut sequential) = (Store::default(), Store::default());
            for fates in attempts.iter().chain([&vec![Fate::Runs; 12]]) {
                attempt(&mut repeated, &operations, fates, Some(key));
            }
            attempt(&mut sequential, &operations, &[Fate::Runs; 12], None);
            prop_assert_eq!(repeated.writes, sequential.writes);
        }
    }
}
