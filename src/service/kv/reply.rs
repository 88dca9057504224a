//! Counts the outcome of an operation, and converts it into the reply.

use super::error::{ServiceError, failed, unexpected};
use super::key_value::KeyValueService;
use super::preconditions::{VerifiedPreconditions, WriteKind};
use super::request::{Purpose, Selection};
use super::response::{Acks, ReadResponse, ReadStatus, Reply, Response, WriteResponse};
use super::spans::CallSpans;
use dunlin_api::Consistency;
use dunlin_core::replication::{
    Command, Explain, Failure, KeyView, Operation, Options, Outcome, ReadResult, StrongOutcome, TransactionError,
};
use dunlin_model::base::{Key, KeyPrefix, WallTime};
use dunlin_model::causal::{DotSet, Token};
use dunlin_model::policy::{Conflicts, Namespace};
use dunlin_model::register::is_lock;
use dunlin_runtime::cluster::admissions::Admission;

/// What the reply to an operation needs besides the outcome.
#[derive(Debug)]
pub(super) struct ReplyBuilder<'a> {
    service: &'a KeyValueService,
    expected: Expected,
    consistency: Consistency,
    spans: CallSpans,
    /// A restore waits until the write has its outcome.
    _admission: Option<Admission>,
}

/// The kind of an operation.
#[derive(Debug)]
pub(super) enum Expected {
    Read {
        key: Key,
        selection: Selection,
        conditions: Option<Box<VerifiedPreconditions>>,
        conflicts: Option<Conflicts>,
        is_counter: bool,
        purpose: Purpose,
    },
    Write {
        key: Key,
        options: Options,
        kind: WriteKind,
        is_conditional: bool,
        /// Whether the write increments or resets a counter.
        is_counted: bool,
    },
    /// The keys of the operations in each branch.
    Transaction { then: Vec<Key>, otherwise: Vec<Key>, purpose: Purpose },
}

/// The read that follows a write which has exceeded a sibling limit.
pub(super) struct ContextRead<'a> {
    service: &'a KeyValueService,
    key: Key,
    options: Options,
}

impl<'a> ReplyBuilder<'a> {
    pub(super) fn new(
        service: &'a KeyValueService,
        expected: Expected,
        consistency: Consistency,
        admission: Option<Admission>,
    ) -> Self {
        ReplyBuilder { service, expected, consistency, spans: CallSpans::default(), _admission: admission }
    }

    pub(super) fn consistency(&self) -> Consistency {
        self.consistency
    }

    /// Prepares the `explain` option of the request whose outcome [`Self::build`] gets.
    pub(super) fn trace(&mut self, explain: &mut Explain) {
        self.spans = CallSpans::start(explain);
    }

    /// Like [`Self::build`], followed by any [`Self::context_read`].
    pub(super) async fn finish(&self, outcome: Outcome) -> Reply<Response<'a>> {
        let reply = self.build(outcome);
        match self.context_read(&reply) {
            Some(read) => Box::pin(read.add_to(reply)).await,
            None => reply,
        }
    }

    pub(super) fn build(&self, outcome: Outcome) -> Reply<Response<'a>> {
        let ReplyBuilder { service, consistency, .. } = *self;
        let (outcome, explanation) = self.spans.finish(outcome, service.core());
        service.metrics().count_quorum(self.expected.metric_label(), &outcome);
        let mut condition = None;
        let result = match (&self.expected, outcome) {
            (Expected::Read { key, selection, conditions, conflicts, is_counter, purpose }, Outcome::Read(read)) => {
                let mut response = self.read(key, read, *conflicts);
                response.selection = selection.clone();
                response.is_counter = *is_counter;
                response.status = conditions.as_ref().map_or(ReadStatus::Ok, |given| response.evaluate(given));
                self.unless_lock(*purpose, Response::Read(response))
            }
            (Expected::Write { key, kind, is_conditional, .. }, outcome) => {
                if *kind == WriteKind::Delete {
                    service.quotas().on_delete(key);
                }
                condition = is_conditional.then_some(consistency);
                self.response(key, outcome)
            }
            (
                Expected::Transaction { then, otherwise, purpose },
                Outcome::Strong(StrongOutcome::Executed { succeeded, results }),
            ) => {
                let keys = if succeeded { then } else { otherwise };
                let results = keys
                    .iter()
                    .zip(results)
                    .map(|(key, outcome)| self.unless_lock(*purpose, self.response(key, outcome)?))
                    .collect();
                Ok(Response::Executed { succeeded, results })
            }
            (_, outcome) => Err(unexpected(outcome, service.core())),
        };
        Reply { result, consistency, condition, explanation }
    }

    /// Returns the read that gives `reply` a context, if the write has exceeded a sibling limit.
    #[inline]
    pub(super) fn context_read(&self, reply: &Reply<Response<'a>>) -> Option<ContextRead<'a>> {
        let Err(ServiceError::Failed { failure, .. }) = &reply.result else { return None };
        let Expected::Write { key, options, .. } = &self.expected else { return None };
        let is_over_limit = matches!(failure, Failure::TooManySiblings { .. } | Failure::SiblingsTooLarge { .. });
        is_over_limit.then(|| ContextRead { service: self.service, key: key.clone(), options: *options })
    }

    /// Fails if `response` would pass off the holder of a lock as data.
    fn unless_lock(&self, purpose: Purpose, response: Response<'a>) -> Result<Response<'a>, ServiceError> {
        if let (Consistency::Strong, Purpose::Data, Response::Read(read)) = (self.consistency, purpose, &response)
            && read.view.values.first().is_some_and(|value| is_lock(&read.key, &value.content))
        {
            let error = TransactionError::IsLock(KeyPrefix::new(read.key.as_bytes()));
            return Err(failed(error.into(), self.service.core(), None));
        }
        Ok(response)
    }

    /// Returns the response to a get.
    fn read(&self, key: &Key, read: ReadResult, conflicts: Option<Conflicts>) -> ReadResponse<'a> {
        // Only the core evaluates the expiry of a strong key, because this node's clock could hide a value that another
        // node still returns (strong-expiry rule).
        let needs_time = self.consistency == Consistency::Eventual && KeyView::depends_on_time(&read.state);
        self.read_at(key, read, if needs_time { self.service.now() } else { WallTime(0) }, conflicts)
    }

    fn read_at(&self, key: &Key, read: ReadResult, now: WallTime, conflicts: Option<Conflicts>) -> ReadResponse<'a> {
        ReadResponse {
            key: key.clone(),
            status: ReadStatus::Ok,
            selection: Selection::All,
            view: KeyView::new(read.state, now, &Namespace { conflicts, ..Namespace::default() }),
            acks: Acks { count: read.responses, replicas: read.replicas, hinted: read.hinted },
            is_counter: false,
            consistency: self.consistency,
            secrets: self.service.secrets(),
        }
    }

    /// Returns the response to a write, or to an operation of a transaction.
    fn response(&self, key: &Key, outcome: Outcome) -> Result<Response<'a>, ServiceError> {
        let core = self.service.core();
        let secret = &self.service.secrets().signing();
        let written = |result| WriteResponse::new(result, secret, key, self.consistency);
        let token = |live_hash| Token { context: DotSet::EMPTY, live_hash }.sign(secret, key, &DotSet::EMPTY);
        match outcome {
            Outcome::Written(result) => Ok(Response::Written(written(result))),
            // The core has already evaluated the expiry.
            Outcome::Read(read) => Ok(Response::Read(self.read_at(key, read, WallTime(0), None))),
            Outcome::Incremented { value, written: result } => {
                Ok(Response::Incremented { sum: value, written: written(*result) })
            }
            // An idempotency record stores the outcome of a write as that of a transaction.
            Outcome::Strong(executed) => self.response(key, executed.into_only_result(core.status().replicas)),
            Outcome::PreconditionFailed { live_hash } => {
                Err(ServiceError::PreconditionFailed { etag: token(live_hash) })
            }
            // The context tells clients that the key is absent, and not the endpoint.
            Outcome::Failed(failure) if failure.is_absent_key() => Err(failed(failure, core, Some(token(0)))),
            Outcome::Failed(failure) => Err(failed(failure, core, None)),
            _ => Err(ServiceError::UnexpectedOutcome { in_doubt: true }),
        }
    }
}

impl Expected {
    fn metric_label(&self) -> &'static str {
        match self {
            Expected::Read { .. } => "read",
            Expected::Write { is_counted: true, .. } => "counter",
            Expected::Write { .. } => "write",
            Expected::Transaction { .. } => "transaction",
        }
    }
}

impl<'a> ContextRead<'a> {
    /// Adds a token for the current state of the key that covers none of its siblings.
    pub(super) async fn add_to(self, mut reply: Reply<Response<'a>>) -> Reply<Response<'a>> {
        let ContextRead { service, key, options } = self;
        let get = Command { key: key.clone(), operation: Operation::Get, options };
        if let Err(ServiceError::Failed { context, .. }) = &mut reply.result
            && let (Outcome::Read(read), _) = service.core().start(get.into()).await.split_explanation()
        {
            let view = KeyView::new(read.state, service.now(), &service.settings_of(key.as_bytes()));
            *context = Some(view.token(&service.secrets().signing(), &key, std::iter::empty()));
        }
        reply
    }
}
