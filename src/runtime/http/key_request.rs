//! A request about one key, wherever it came from: a path, or one line of a batch.

use super::accept::Accept;
use super::admission;
use super::answer::{self, Response};
use super::conditions::{ReadConditions, WriteConditions};
use super::explain;
use super::namespace;
use super::parameters::Parameters;
use super::problem::{Code, Problem};
use super::read::Reader;
use super::shown::KeyView;
use super::state::HttpState;
#[cfg(feature = "otlp")]
use super::traces::ask;
use super::write::{self, Description, WriteKind};
use crate::base::Key;
use crate::replication::{Command, Condition, Operation, Outcome};
use crate::runtime::access::{Caller, Role};
use bytes::Bytes;
use hyper::header::HeaderMap;

/// Everything but the bytes of a new value.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeyRequest<'a> {
    /// The node.
    pub(super) state: &'a HttpState,
    /// Who asks.
    pub(super) caller: &'a Caller,
    /// Which key.
    pub(super) key: &'a Key,
    /// What stood behind the `?`.
    pub(super) parameters: Parameters<'a>,
    /// Contexts, conditions, content type, metadata.
    pub(super) headers: &'a HeaderMap,
}

/// A put whose head is in order; its value may come.
#[derive(Debug)]
pub(super) struct Announced<'a> {
    request: KeyRequest<'a>,
    conditions: WriteConditions,
    description: Description,
}

impl<'a> KeyRequest<'a> {
    /// GET and HEAD: the connection leaves the body out.
    pub(super) async fn get(self) -> Result<Response, Problem> {
        let KeyRequest { state, caller, key, parameters, headers } = self;
        admission::check(caller, Role::Read, key.as_bytes())?;
        let conditions = ReadConditions::of(headers, state.secrets.accepted(), key)?;
        let command = Command { key: key.clone(), operation: Operation::Get, options: parameters.options };
        let (outcome, explanation) = ask(&state.core, command).await;
        state.metrics.count_quorum("read", &outcome);
        let reader = Reader {
            key,
            secret: state.secrets.signing(),
            now: (state.wall_clock)(),
            core: &state.core,
            accept: Accept::of(headers),
            conditions,
            choice: namespace::choice(parameters.choice, &state.namespace(key)),
        };
        let mut response = match outcome {
            Outcome::Read(result) => reader.answer(result),
            other => self.unsuccessful(other).answer(),
        };
        explain::set(&mut response, explanation.as_ref(), &state.core);
        Ok(response)
    }

    /// The first half of a put: refused before a byte of its value is read.
    pub(super) fn announce(self) -> Result<Announced<'a>, Problem> {
        let conditions = self.conditions(WriteKind::Put)?;
        let description = Description::of(self.headers, self.parameters.ttl_ms)?;
        let description = description.living(self.state.namespace(self.key).ttl_ms);
        Ok(Announced { request: self, conditions, description })
    }

    /// DELETE
    pub(super) async fn delete(self) -> Result<Response, Problem> {
        let WriteConditions { seen, condition } = self.conditions(WriteKind::Delete)?;
        let operation = Operation::Write { content: None, seen, condition: condition.clone() };
        Ok(self.write(WriteKind::Delete, operation, &condition).await)
    }

    /// What the client says it has seen, and what its namespace makes of that.
    fn conditions(self, kind: WriteKind) -> Result<WriteConditions, Problem> {
        admission::check(self.caller, Role::Write, self.key.as_bytes())?;
        let conditions = WriteConditions::of(self.headers, self.state.secrets.accepted(), self.key)?;
        namespace::conditions(conditions, kind, &self.state.namespace(self.key))
    }

    async fn write(self, kind: WriteKind, operation: Operation, condition: &Condition) -> Response {
        let KeyRequest { state, key, parameters, .. } = self;
        let secret = state.secrets.signing();
        let command = Command { key: key.clone(), operation, options: parameters.options };
        let (outcome, explanation) = ask(&state.core, command).await;
        state.metrics.count_quorum("write", &outcome);
        let mut response = match outcome {
            Outcome::Written(result) => write::written(kind, secret, key, result),
            Outcome::PreconditionFailed { live_hash } => write::precondition_failed(secret, key, live_hash),
            other => Box::pin(self.refused(self.unsuccessful(other))).await,
        };
        write::set_condition(&mut response, condition);
        explain::set(&mut response, explanation.as_ref(), &state.core);
        response
    }

    /// The answer to a write that was not done. Where siblings are why, it tells how the key is, as every 409 does: by a
    /// token that covers none of them, since the client has seen none.
    async fn refused(self, problem: Problem) -> Response {
        let KeyRequest { state, key, parameters, .. } = self;
        let about_siblings = problem.code == Code::Siblings;
        let mut response = problem.answer();
        if about_siblings {
            let command = Command { key: key.clone(), operation: Operation::Get, options: parameters.options };
            if let (Outcome::Read(result), _) = ask(&state.core, command).await {
                let view = KeyView::of(result.state, (state.wall_clock)());
                answer::set_token(&mut response, view.token(state.secrets.signing(), key, std::iter::empty()));
            }
        }
        response
    }

    /// The problem in an outcome that is no success of the operation asked for.
    fn unsuccessful(self, outcome: Outcome) -> Problem {
        match outcome {
            Outcome::Failed(failure) => Problem::of(failure, &self.state.core.status()),
            // The core answers reads with reads and writes with writes; if it ever did not, what happened
            // to a write would be unknown.
            Outcome::Read(_)
            | Outcome::Written(_)
            | Outcome::Listed(_)
            | Outcome::PreconditionFailed { .. }
            | Outcome::Explained(..) => {
                Problem::new(Code::OutcomeUnknown, "the node answered another question").with("in_doubt", true)
            }
        }
    }
}

impl Announced<'_> {
    /// The second half of a put.
    pub(super) async fn store(self, value: Bytes) -> Response {
        let Announced { request, conditions: WriteConditions { seen, condition }, description } = self;
        let content = Some(description.with_value(value));
        let operation = Operation::Write { content, seen, condition: condition.clone() };
        request.write(WriteKind::Put, operation, &condition).await
    }
}

/// What the core makes of it, and who took part if the client wants to know.
#[cfg(not(feature = "otlp"))]
async fn ask(core: &super::CoreHandle, command: Command) -> (Outcome, Option<crate::replication::Explanation>) {
    core.execute(command).await.split_explanation()
}
