//! Increments, touches and writes with an idempotency key, for eventual keys that are not counters.

use super::attributes::Ttl;
use super::counters::Counters;
use super::error::{ServiceError, failed};
use super::idempotency::{run_recorded, since_restore};
use super::mode::{check_idempotent, check_upgraded};
use super::prepared_write::PreparedWrite;
use super::request::Update;
use super::transactions::Transactions;
use crate::usage::QuotaError;
use dunlin_api::Role;
use dunlin_core::replication::{
    Condition, ContentPatch, Failure, IfAbsent, KeyOperation, KeyUpdate, NewExpiry, Options, Outcome, StrongOperation,
    TransactionError,
};
use dunlin_model::base::{Key, KeyPrefix};
use dunlin_model::filter::{Patch, PatchError};
use dunlin_runtime::usage::{Charge, with_charges};
use std::collections::BTreeSet;

/// Returns the core's operation for an `update` of any key. Fails if the key is a counter that does not support it.
pub(super) fn operation_of(api: &Transactions<'_>, key: &Key, update: Update) -> Result<KeyOperation, ServiceError> {
    let service = api.service;
    let ttl_of_new_key = |ttl: Option<Ttl>| ttl.unwrap_or(Ttl::Keep).of_new_key(service.default_ttl_ms(key));
    // An error must not reveal the type of a key to others.
    api.caller.authorize_key(Role::Write, key)?;
    match update {
        Update::Increment(by, ttl) => Ok(KeyOperation::Increment { by, ttl_ms: ttl_of_new_key(ttl) }),
        Update::IncrementField(..) if service.is_counter(key) => Err(ServiceError::FieldOfCounter),
        Update::IncrementField(field, by, ttl) => {
            check_upgraded(service.core(), "field")?;
            Ok(KeyOperation::Patch(ContentPatch {
                patch: Patch::increment(field, by),
                expiry: NewExpiry::Keep(IfAbsent { ttl_ms: ttl_of_new_key(ttl) }),
                max_bytes: service.max_inline_value_bytes(),
            }))
        }
        Update::Touch(_) if service.is_counter(key) => Err(ServiceError::WriteOfCounter),
        Update::Touch(ttl_ms) => Ok(KeyOperation::Touch(ttl_ms)),
    }
}

/// Executes an authorized operation with the preconditions and options of `write`, and with the idempotency key if there is one.
pub(super) async fn update_eventual(
    api: &Transactions<'_>,
    key: Key,
    operation: KeyOperation,
    PreparedWrite { options, conditions, .. }: PreparedWrite,
) -> Result<Outcome, ServiceError> {
    let schemas = api.service.core().consistency();
    if schemas.is_outdated() {
        return Err(failed(Failure::NotReady, api.service.core(), None));
    }
    let mut update =
        KeyUpdate { seen: conditions.seen, ..KeyUpdate::new(key, operation, conditions.condition, &options) };
    if let Some(idempotency_key) = api.idempotency_key {
        check_idempotent(schemas, [&update.key])?;
        let idempotency_key = since_restore(api, idempotency_key, &[&update.key]);
        update.make_idempotent(idempotency_key, schemas.partitioning());
        if api.service.quotas().applies(api.caller, &update.key) {
            update.idempotency.iter_mut().for_each(|idempotency| idempotency.limit());
        }
    }
    if !schemas.has_updates() {
        return Err(ServiceError::NeedsUpgrade(KeyPrefix::new(update.key.as_bytes())));
    }
    let key = update.key.clone();
    let record = update.idempotency.clone();
    let write = update_within_quotas(api, update, options);
    Ok(api.only_result(match record {
        Some(record) => Box::pin(run_recorded(api, *record, &[key], write)).await?,
        None => write.await?,
    }))
}

/// A full namespace accepts an update that does not grow it.
async fn update_within_quotas(
    api: &Transactions<'_>,
    mut update: KeyUpdate,
    options: Options,
) -> Result<Outcome, ServiceError> {
    let mut refusal = None;
    let charges = match charge_update(api, &update, options).await {
        Err(error @ QuotaError::Exceeded { .. }) => {
            let versions = api.service.core().replaceable_versions(&update.key, options).await;
            let contents = versions.iter().map(|version| &version.content);
            // Writes that have only a context could all supersede the same value, and remain as siblings.
            let replaces = update.seen.is_none() || matches!(update.condition, Condition::LiveHashIn(_));
            match &mut update.operation {
                KeyOperation::Patch(patch) => {
                    patch.max_bytes = patch.max_bytes.min(contents.map(|old| old.value.len()).max().unwrap_or(0));
                    refusal = Some(error);
                }
                KeyOperation::Put(new)
                    if replaces && contents.clone().any(|old| old.client_bytes() >= new.bytes() as u64) => {}
                _ => return Err(error.into()),
            }
            Vec::new()
        }
        charged => charged?,
    };
    let outcome = with_charges(charges, api.run(StrongOperation::Update(update.into()), options.timeout_ms)).await;
    match (refusal, outcome) {
        (Some(refusal), Outcome::Failed(Failure::Transaction(TransactionError::Patch(_, error))))
            if matches!(*error, PatchError::TooLarge(_)) =>
        {
            Err(refusal.into())
        }
        (_, outcome) => Ok(outcome),
    }
}

async fn charge_update(
    api: &Transactions<'_>,
    update: &KeyUpdate,
    options: Options,
) -> Result<Vec<Charge>, QuotaError> {
    let key = &update.key;
    let quotas = api.service.quotas();
    match &update.operation {
        KeyOperation::Put(content) => quotas.charge(api.caller, &[(key, content.bytes())]).await,
        KeyOperation::Patch(change) => {
            let copying = BTreeSet::from_iter(change.patch.has_copy().then_some(key));
            quotas.charge_copying(api.caller, &[(key, change.patch.bytes())], &copying).await
        }
        KeyOperation::Increment { .. } => Counters::new(api.service, api.caller).charge(key, options).await,
        KeyOperation::Get | KeyOperation::Delete | KeyOperation::Touch(_) => Ok(Vec::new()),
    }
}
