//! Admits and authorizes an operation, applies its namespace, and converts it for the core.

use super::attributes::{Ttl, ValueAttributes};
use super::authorization::KeyAccess;
use super::calls::Work;
use super::error::{ServiceError, failed};
use super::idempotency::{check_idempotent, record_of};
use super::key_value::KeyValueService;
use super::preconditions::{Preconditions, WriteConditions, WriteKind};
use super::reply::{Expected, ReplyBuilder};
use super::request::{
    GetRequest, KeyOrigin, Operation, Purpose, RequestOptions, TransactionRequest, Write, WriteRequest,
};
use crate::auth::Caller;
use bytes::Bytes;
use dunlin_api::{Consistency, Role};
use dunlin_core::replication::{
    self, Command, Condition, ContentPatch, CounterOperation, Failure, IdempotencyKey, IfAbsent, KeyOperation,
    KeyRequest, NewExpiry, Session, Transaction,
};
use dunlin_model::base::{ClusterVersion, Key};
use dunlin_model::filter::Patch;
use dunlin_model::policy::BlindWrites;
use dunlin_model::register::Author;
use dunlin_runtime::handle::KeySchema;

/// The largest magnitude of a reset. A backup can have a sum beyond 64 bits, but concurrent increments must not wrap it.
const MAX_RESET_VALUE: u128 = 10u128.pow(30) - 1;

/// Prepares the operations of one caller.
pub(super) struct Preparation<'a, 'c> {
    service: &'a KeyValueService,
    caller: &'c Caller,
    idempotency_key: Option<IdempotencyKey>,
}

impl<'a, 'c> Preparation<'a, 'c> {
    pub(super) fn new(service: &'a KeyValueService, caller: &'c Caller, key: Option<IdempotencyKey>) -> Self {
        Preparation { service, caller, idempotency_key: key }
    }

    pub(super) fn prepare(&self, operation: Operation) -> Result<(Work, ReplyBuilder<'a>), ServiceError> {
        let (request, builder) = match operation {
            Operation::Get(request) => self.get(request)?,
            Operation::Write(request, write) => self.write(request, write)?,
            Operation::Transaction(mut request) => match self.take_eventual_update(&mut request) {
                Some((request, write)) => self.write(request, write)?,
                None => return self.transaction(*request),
            },
        };
        Ok((Work::Key(request), builder))
    }

    fn get(&self, request: GetRequest) -> Result<(Box<KeyRequest>, ReplyBuilder<'a>), ServiceError> {
        let GetRequest { key, options, preconditions, selection } = request;
        let service = self.service;
        let (key, schema) = self.authorize(Role::Read, key)?;
        let conditions = preconditions.verify_with(service.secrets(), &key)?;
        let (consistency, session) = self.consistency(schema, &options)?;
        let namespace = service.settings_of(key.as_bytes());
        let purpose = options.purpose;
        let options = options.for_read(service.defaults().with_namespace(&namespace));
        let expected = Expected::Read {
            key: key.clone(),
            selection: selection.in_namespace(&namespace),
            conditions,
            conflicts: namespace.conflicts,
            is_counter: schema.is_counter,
            purpose,
        };
        let request = KeyRequest { session, ..Command { key, operation: replication::Operation::Get, options }.into() };
        Ok((Box::new(request), ReplyBuilder::new(service, expected, consistency, None)))
    }

    pub(super) fn write(
        &self,
        request: WriteRequest,
        write: Write,
    ) -> Result<(Box<KeyRequest>, ReplyBuilder<'a>), ServiceError> {
        let WriteRequest { key, options, preconditions, origin } = request;
        let service = self.service;
        let admission = service.core().admit();
        let (key, schema) = self.authorize(Role::Write, key)?;
        let mut idempotency = None;
        if let Some(idempotency_key) = self.idempotency_key {
            check_idempotent(service, &key, &options, idempotency_key)?;
            idempotency = record_of(service, self.caller, idempotency_key, &[&key]);
        }
        if schema.is_counter && matches!(write, Write::Put(..) | Write::Patch(..)) {
            return Err(ServiceError::WriteOfCounter);
        }
        let namespace = service.settings_of(key.as_bytes());
        let verified = preconditions.verify_with(service.secrets(), &key)?.map(|given| *given).unwrap_or_default();
        let (consistency, session) = self.consistency(schema, &options)?;
        let kind = match write {
            Write::Put(..) if origin == KeyOrigin::Client => WriteKind::Put,
            Write::Delete => WriteKind::Delete,
            _ => WriteKind::Other,
        };
        let conditions = match consistency {
            _ if options.purpose == Purpose::Sibling => self.as_sibling(consistency, &verified.for_write()?)?,
            Consistency::Eventual => verified.for_write()?.in_namespace(&namespace, kind)?,
            // A transaction validates its reads, so its writes are not blind.
            Consistency::Strong if session.is_none() && namespace.blind_writes == Some(BlindWrites::Reject) => {
                verified.for_strong_write()?.in_namespace(&namespace, kind)?
            }
            Consistency::Strong => verified.for_strong_write()?,
        };
        let is_conditional = conditions.condition != Condition::Always || matches!(write, Write::Patch(..));
        let operation = if schema.is_counter {
            replication::Operation::Counter(counter_operation(write, conditions, namespace.default_ttl_ms())?)
        } else {
            self.operation(write, conditions, namespace.default_ttl_ms())?
        };
        if let replication::Operation::Write { content: Some(content), .. } = &operation {
            options.purpose.check_content(consistency, content)?;
        }
        let options = options.for_caller(self.caller, service.config().defaults);
        let options = options.for_write(service.defaults(), &namespace);
        let has_history = namespace.history_ms.is_some() && consistency == Consistency::Strong && session.is_none();
        let author = has_history.then(|| self.new_author());
        let is_counted = schema.is_counter && kind != WriteKind::Delete;
        let expected = Expected::Write { key: key.clone(), options, kind, is_conditional, is_counted };
        let request = KeyRequest { key, operation, options, idempotency, author, session };
        Ok((Box::new(request), ReplyBuilder::new(service, expected, consistency, Some(admission))))
    }

    /// Only an admin can give a strong key a sibling, because other clients rely on its single value.
    fn as_sibling(&self, consistency: Consistency, given: &WriteConditions) -> Result<WriteConditions, ServiceError> {
        self.caller.authorize(Role::Admin, b"")?;
        if consistency != Consistency::Strong || !given.is_blind() || !self.has_version_6() {
            return Err(ServiceError::InvalidSibling);
        }
        Ok(WriteConditions { seen: None, condition: Condition::AsSibling })
    }

    fn has_version_6(&self) -> bool {
        self.service.core().view().layouts.newest().cluster_version >= ClusterVersion::V6
    }

    /// Removes the only operation of a transaction, if it is an increment or a touch of an eventual key. That is atomic
    /// on its own, and takes the quorums of the request.
    fn take_eventual_update(&self, request: &mut TransactionRequest) -> Option<(WriteRequest, Write)> {
        let [Operation::Write(WriteRequest { key, .. }, write)] = request.then.as_slice() else { return None };
        let is_update = matches!(write, Write::Increment(..) | Write::IncrementField(..) | Write::Touch(_));
        let is_alone = request.comparisons.is_empty() && request.otherwise.is_empty();
        if !is_update || !is_alone || !self.service.is_eventual(key) {
            return None;
        }
        let Some(Operation::Write(update, write)) = request.then.pop() else { return None };
        Some((WriteRequest { options: request.options, ..update }, write))
    }

    fn transaction(&self, request: TransactionRequest) -> Result<(Work, ReplyBuilder<'a>), ServiceError> {
        let TransactionRequest { comparisons, then, otherwise, options, charging } = request;
        let service = self.service;
        let admission = service.core().admit();
        options.check_strong()?;
        let mut transaction = Transaction::default();
        for (key, comparison) in comparisons {
            transaction.comparisons.push((self.authorize_in_transaction(Role::Read, key)?, comparison));
        }
        transaction.then = then.into_iter().map(|operation| self.in_branch(operation)).collect::<Result<_, _>>()?;
        transaction.otherwise =
            otherwise.into_iter().map(|operation| self.in_branch(operation)).collect::<Result<_, _>>()?;
        for (_, operation) in transaction.operations() {
            if let KeyOperation::Put(content) = operation {
                options.purpose.check_content(Consistency::Strong, content)?;
            }
        }
        let written = transaction.written_keys();
        let has_writes = !written.is_empty();
        if written.into_iter().any(|key| service.has_history(key)) {
            transaction.author = Some(self.new_author());
        }
        if let Some(key) = self.idempotency_key.filter(|_| has_writes) {
            transaction.idempotency = record_of(service, self.caller, key, &Vec::from_iter(transaction.client_keys()));
        }
        let keys_of = |branch: &[(Key, KeyOperation)]| branch.iter().map(|(key, _)| key.clone()).collect();
        let expected = Expected::Transaction {
            then: keys_of(&transaction.then),
            otherwise: keys_of(&transaction.otherwise),
            purpose: options.purpose,
        };
        let defaults = service.config().defaults;
        let options = options.for_caller(self.caller, defaults).or(defaults);
        let work = Work::Transaction {
            transaction: transaction.into(),
            timeout_ms: options.timeout_ms,
            explain: options.explain,
            charging,
        };
        Ok((work, ReplyBuilder::new(service, expected, Consistency::Strong, Some(admission))))
    }

    fn in_branch(&self, operation: Operation) -> Result<(Key, KeyOperation), ServiceError> {
        let (key, preconditions, operation) = match operation {
            Operation::Get(GetRequest { key, preconditions, .. }) => {
                (self.authorize_in_transaction(Role::Read, key)?, preconditions, replication::Operation::Get)
            }
            Operation::Write(WriteRequest { key, preconditions, .. }, write) => {
                let key = self.authorize_in_transaction(Role::Write, key)?;
                let none = WriteConditions { seen: None, condition: Condition::Always };
                let operation = self.operation(write, none, self.service.default_ttl_ms(&key))?;
                (key, preconditions, operation)
            }
            Operation::Transaction(_) => return Err(ServiceError::UnexpectedOutcome { in_doubt: false }),
        };
        if preconditions != Preconditions::default() {
            return Err(ServiceError::ConditionInBranch);
        }
        let (operation, ..) = operation.into_parts().ok_or(ServiceError::CounterInTransaction)?;
        Ok((key, operation))
    }

    /// Returns the key with its partition key, and its schema. An error does not reveal the schema to others.
    fn authorize(&self, role: Role, key: Key) -> Result<(Key, KeySchema), ServiceError> {
        KeyAccess::new(self.service, self.caller).authorize_key(role, &key)?;
        Ok(self.service.core().consistency().resolve(key))
    }

    fn authorize_in_transaction(&self, role: Role, key: Key) -> Result<Key, ServiceError> {
        let (key, schema) = self.authorize(role, key)?;
        if schema.is_counter {
            return Err(ServiceError::CounterInTransaction);
        }
        Ok(key)
    }

    /// Returns the consistency of a request, and its interactive transaction. Fails if an option does not apply to the key.
    fn consistency(
        &self,
        schema: KeySchema,
        options: &RequestOptions,
    ) -> Result<(Consistency, Option<Session>), ServiceError> {
        match options.transaction {
            Some(_) if schema.is_counter => return Err(ServiceError::CounterInTransaction),
            None if schema.consistency == Consistency::Eventual => return Ok((Consistency::Eventual, None)),
            _ => options.check_strong()?,
        }
        Ok((Consistency::Strong, options.transaction.map(|id| Session { id, user: self.caller.name().to_owned() })))
    }

    /// Converts a write of a key that is not a counter.
    fn operation(
        &self,
        write: Write,
        WriteConditions { seen, condition }: WriteConditions,
        default_ttl_ms: Option<u64>,
    ) -> Result<replication::Operation, ServiceError> {
        let max_bytes = self.service.max_inline_value_bytes();
        let ttl_of_new_key = |ttl: Option<Ttl>| ttl.unwrap_or(Ttl::Keep).of_new_key(default_ttl_ms);
        Ok(match write {
            Write::Put(_, value) if value.len() > max_bytes => {
                return Err(ServiceError::ValueTooLarge { limit: max_bytes });
            }
            Write::Put(attributes, value) => {
                let content = Some(attributes.into_content(value, default_ttl_ms));
                replication::Operation::Write { content, seen, condition }
            }
            Write::Delete => replication::Operation::Write { content: None, seen, condition },
            Write::Patch(patch, ttl) => {
                let expiry = ttl.unwrap_or(Ttl::Keep).expiry(None);
                replication::Operation::Patch(ContentPatch { patch, expiry, max_bytes }, condition)
            }
            Write::IncrementField(field, by, ttl) => {
                let patch = Patch::increment(field, by);
                let expiry = NewExpiry::Keep(IfAbsent { ttl_ms: ttl_of_new_key(ttl) });
                replication::Operation::Patch(ContentPatch { patch, expiry, max_bytes }, condition)
            }
            Write::Increment(by, ttl) => replication::Operation::Increment { by, ttl_ms: ttl_of_new_key(ttl) },
            Write::Touch(ttl_ms) => replication::Operation::Touch(ttl_ms),
            // The key may be a counter in the layouts that this node has lost.
            Write::Reset(..) if self.service.core().consistency().is_outdated() => {
                return Err(failed(Failure::NotReady, self.service.core(), None));
            }
            Write::Reset(..) => return Err(ServiceError::InvalidReset("applies only to counters")),
        })
    }

    fn new_author(&self) -> Author {
        let is_restore =
            self.service.authenticator().rules().restores.is_restoring(self.caller) && self.has_version_6();
        Author { caller: self.caller.name().into(), transaction: rand::random(), is_restore, changes: None }
    }
}

/// Converts a write of a convergent counter.
fn counter_operation(
    write: Write,
    conditions: WriteConditions,
    default_ttl_ms: Option<u64>,
) -> Result<CounterOperation, ServiceError> {
    match write {
        Write::Increment(by, ttl) => {
            Ok(CounterOperation::Increment { by, ttl_ms: ttl.unwrap_or(Ttl::Keep).of_new_key(default_ttl_ms) })
        }
        Write::Delete => Ok(CounterOperation::Delete { seen: conditions.seen, condition: conditions.condition }),
        Write::Reset(attributes, value) => reset(attributes, &value, &conditions, default_ttl_ms),
        Write::IncrementField(..) => Err(ServiceError::FieldOfCounter),
        Write::Put(..) | Write::Patch(..) | Write::Touch(_) => Err(ServiceError::WriteOfCounter),
    }
}

fn reset(
    attributes: ValueAttributes,
    value: &[u8],
    conditions: &WriteConditions,
    default_ttl_ms: Option<u64>,
) -> Result<CounterOperation, ServiceError> {
    let content = attributes.into_content(Bytes::new(), default_ttl_ms);
    if !conditions.is_blind() || !content.metadata.is_empty() {
        return Err(ServiceError::InvalidReset("cannot have a context, a condition, metadata or stored headers"));
    }
    let NewExpiry::Ttl(ttl_ms) = content.expiry else {
        return Err(ServiceError::InvalidReset("cannot keep the expiry"));
    };
    let parsed = str::from_utf8(value).ok().and_then(|text| text.trim().parse::<i128>().ok());
    match parsed.filter(|value| value.unsigned_abs() <= MAX_RESET_VALUE) {
        Some(value) => Ok(CounterOperation::Set { value, ttl_ms }),
        None => Err(ServiceError::InvalidReset("of a counter needs a decimal integer of at most 30 digits")),
    }
}
