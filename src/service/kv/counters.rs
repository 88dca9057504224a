//! Increments and resets of convergent counters. Reads and deletes take the path of all eventual keys.

use super::attributes::{Ttl, ValueAttributes};
use super::error::{ServiceError, failed};
use super::key_value::KeyValueService;
use super::mode::Mode;
use super::preconditions::Preconditions;
use super::request::{RequestOptions, WriteRequest};
use super::response::{IncrementResponse, Reply, WriteResponse};
use crate::auth::Caller;
use crate::usage::QuotaError;
use bytes::Bytes;
use dunlin_api::{Consistency, Role};
use dunlin_core::replication::{CounterOperation, Failure, NewExpiry, Operation, Options, Outcome};
use dunlin_model::base::Key;
use dunlin_model::causal::has_value;
use dunlin_runtime::usage::{Charge, with_charges};

/// The longest value that an increment stores. A quota is charged this much until its next measurement.
pub(super) const MAX_COUNTER_BYTES: usize = "-9223372036854775808".len();

/// The largest magnitude of a reset. A backup can have a sum beyond 64 bits, but concurrent increments must not wrap it.
const MAX_RESET_VALUE: u128 = 10u128.pow(30) - 1;

/// Executes the counter requests of one caller. They require the `write` role.
#[derive(Debug)]
pub struct Counters<'a> {
    service: &'a KeyValueService,
    caller: &'a Caller,
}

impl<'a> Counters<'a> {
    /// Creates the API for one request of `caller`.
    pub fn new(service: &'a KeyValueService, caller: &'a Caller) -> Self {
        Counters { service, caller }
    }

    /// Adds `by` to a key that must be a counter. `ttl`, or else that of the namespace, applies if the key
    /// is created.
    pub async fn increment(
        &self,
        key: Key,
        options: RequestOptions,
        by: i64,
        ttl: Option<Ttl>,
    ) -> Reply<IncrementResponse> {
        let key = self.service.place(key);
        let ttl_ms = ttl.unwrap_or(Ttl::Keep).of_new_key(self.service.default_ttl_ms(&key));
        let convert = |outcome| match outcome {
            Outcome::Incremented { value, written } => {
                let written =
                    WriteResponse::new(*written, &self.service.secrets().signing(), &key, Consistency::Eventual);
                Some(IncrementResponse { sum: *value, written })
            }
            _ => None,
        };
        self.execute(&key, options, CounterOperation::Increment { by, ttl_ms }, convert)
            .await
            .unwrap_or_else(Reply::from)
    }

    /// Deletes a counter and gives it the decimal `value`, in one step. Repeating that does not add to the sum.
    pub async fn reset(
        &self,
        request: WriteRequest,
        attributes: ValueAttributes,
        value: &[u8],
    ) -> Result<Reply<WriteResponse>, ServiceError> {
        let key = self.service.place(request.key);
        let content = attributes.into_content(Bytes::new(), self.service.default_ttl_ms(&key));
        if request.preconditions != Preconditions::default() || !content.metadata.is_empty() {
            return Err(ServiceError::InvalidReset("cannot have a context, a condition, metadata or stored headers"));
        }
        let NewExpiry::Ttl(ttl_ms) = content.expiry else {
            return Err(ServiceError::InvalidReset("cannot keep the expiry"));
        };
        let parsed = str::from_utf8(value).ok().and_then(|text| text.trim().parse::<i128>().ok());
        let Some(value) = parsed.filter(|value| value.unsigned_abs() <= MAX_RESET_VALUE) else {
            return Err(ServiceError::InvalidReset("of a counter needs a decimal integer of at most 30 digits"));
        };
        let convert = |outcome| match outcome {
            Outcome::Written(written) => {
                Some(WriteResponse::new(written, &self.service.secrets().signing(), &key, Consistency::Eventual))
            }
            _ => None,
        };
        self.execute(&key, request.options, CounterOperation::Set { value, ttl_ms }, convert).await
    }

    /// Charges a write of a counter or another increment. A full namespace accepts it if the key has a value.
    pub(super) async fn charge(&self, key: &Key, options: Options) -> Result<Vec<Charge>, QuotaError> {
        let charged = self.service.quotas().charge(self.caller, &[(key, MAX_COUNTER_BYTES)]).await;
        if matches!(charged, Err(QuotaError::Exceeded { .. })) {
            let versions = self.service.core().replaceable_versions(key, options).await;
            if has_value(&versions, self.service.now()) {
                return Ok(Vec::new());
            }
        }
        charged
    }

    /// Fails if the operation does not reach the core. `convert` returns `None` for an outcome of the wrong kind.
    async fn execute<T>(
        &self,
        key: &Key,
        options: RequestOptions,
        operation: CounterOperation,
        convert: impl FnOnce(Outcome) -> Option<T>,
    ) -> Result<Reply<T>, ServiceError> {
        let service = self.service;
        let _admission = service.core().admit();
        service.authenticator().authorize_key(self.caller, Role::Write, key)?;
        if service.core().consistency().is_outdated() && !service.is_counter(key) {
            return Err(failed(Failure::NotReady, service.core(), None));
        }
        if !service.is_counter(key) {
            return Err(ServiceError::InvalidReset("applies only to counters"));
        }
        let mode = Mode::of(service.core(), self.caller, key, &options)?;
        let options = options.for_write(service.defaults(), &service.namespace(key));
        let charges = self.charge(key, options).await?;
        let (outcome, explanation) =
            with_charges(charges, service.execute(&mode, key, Operation::Counter(operation), options)).await;
        service.metrics().count_quorum("counter", &outcome);
        let result = match outcome {
            Outcome::Failed(failure) => Err(failed(failure, service.core(), None)),
            outcome => convert(outcome).ok_or(ServiceError::UnexpectedOutcome { in_doubt: true }),
        };
        Ok(Reply { result, consistency: Consistency::Eventual, condition: None, explanation })
    }
}
