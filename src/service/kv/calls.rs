//! The calls to the core of an operation that needs several.

use super::key_value::KeyValueService;
use super::request::Charging;
use super::spans::CallSpans;
use crate::auth::Caller;
use dunlin_core::replication::{
    Explain, Explanation, Idempotency, KeyOperation, KeyRequest, Outcome, StrongCommand, StrongOperation, Transaction,
};
use dunlin_model::base::Key;
use std::sync::OnceLock;

/// An authorized operation in the form that the core takes.
#[derive(Debug)]
pub(super) enum Work {
    Key(Box<KeyRequest>),
    Transaction { transaction: Box<Transaction>, timeout_ms: u64, explain: Explain, charging: Charging },
}

/// Makes calls on behalf of one caller, and keeps the explanation of the first.
#[derive(Debug)]
pub(super) struct Calls<'a> {
    pub(super) service: &'a KeyValueService,
    pub(super) caller: &'a Caller,
    explain: Explain,
    explanation: OnceLock<Explanation>,
}

impl Work {
    pub(super) fn explain(&self) -> Explain {
        match self {
            Work::Key(request) => request.options.explain,
            Work::Transaction { explain, .. } => *explain,
        }
    }

    pub(super) fn timeout_ms_mut(&mut self) -> &mut u64 {
        match self {
            Work::Key(request) => &mut request.options.timeout_ms,
            Work::Transaction { timeout_ms, .. } => timeout_ms,
        }
    }

    /// Returns the idempotency record that the work writes.
    pub(super) fn record(&self) -> Option<&Idempotency> {
        match self {
            Work::Key(request) => request.idempotency.as_deref(),
            Work::Transaction { transaction, .. } => transaction.idempotency.as_deref(),
        }
    }

    /// Returns the keys that are compared, read or written.
    pub(super) fn keys(&self) -> Vec<&[u8]> {
        match self {
            Work::Key(request) => vec![request.key.as_bytes()],
            Work::Transaction { transaction, .. } => transaction.client_keys().into_iter().map(Key::as_bytes).collect(),
        }
    }

    /// Returns the key of each write, of work that has an idempotency record.
    pub(super) fn written_keys(&self) -> Vec<Key> {
        match self {
            Work::Key(request) => vec![request.key.clone()],
            Work::Transaction { transaction, .. } => {
                let writes = transaction.operations().filter(|(_, operation)| *operation != KeyOperation::Get);
                writes.map(|(key, _)| key.clone()).collect()
            }
        }
    }
}

impl<'a> Calls<'a> {
    pub(super) fn new(service: &'a KeyValueService, caller: &'a Caller, explain: Explain) -> Self {
        Calls { service, caller, explain, explanation: OnceLock::new() }
    }

    pub(super) fn into_explanation(self) -> Option<Explanation> {
        self.explanation.into_inner()
    }

    pub(super) async fn execute(&self, work: Work) -> Outcome {
        match work {
            Work::Key(mut request) => {
                let spans = CallSpans::start(&mut request.options.explain);
                self.finish(spans, self.service.core().start(request).await)
            }
            Work::Transaction { transaction, timeout_ms, .. } => {
                self.run(StrongOperation::Execute(*transaction), timeout_ms).await
            }
        }
    }

    pub(super) async fn run(&self, operation: StrongOperation, timeout_ms: u64) -> Outcome {
        let mut command = StrongCommand { operation, timeout_ms, explain: self.explain };
        let spans = CallSpans::start(&mut command.explain);
        self.finish(spans, self.service.core().execute_strong(command).await)
    }

    fn finish(&self, spans: CallSpans, outcome: Outcome) -> Outcome {
        let (outcome, explanation) = spans.finish(outcome, self.service.core());
        if let Some(explanation) = explanation {
            self.explanation.get_or_init(|| explanation);
        }
        outcome
    }
}
