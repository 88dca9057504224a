//! A client's request for one key, and the choice of the protocol that executes it.

use super::command::{Command, Condition, CounterOperation, NewContent, NewExpiry, Operation};
use super::options::{Options, Sloppiness};
use super::transaction::{
    Comparison, Idempotency, InteractiveOperation, InteractiveRequest, KeyOperation, Transaction, TransactionId,
};
use super::update::KeyUpdate;
use dunlin_model::base::Key;
use dunlin_model::policy::Quorum;
use dunlin_model::register::Author;

/// A read or write of one key, whatever its schema. It never leaves the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRequest {
    /// The key.
    pub key: Key,
    /// The operation to perform.
    pub operation: Operation,
    /// Quorums and timeout.
    pub options: Options,
    /// Makes a write safe to repeat.
    pub idempotency: Option<Box<Idempotency>>,
    /// Set for a write of a strong key with a history.
    pub author: Option<Author>,
    /// The interactive transaction that the request is part of.
    pub session: Option<Session>,
}

/// An interactive transaction, and the user who continues it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// The transaction.
    pub id: TransactionId,
    /// The authenticated user.
    pub user: String,
}

/// The consistency of a key in a node's newest layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyKind {
    Eventual,
    Strong,
}

/// The protocol that executes a [`KeyRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyRoute {
    /// A quorum of the replicas, without consensus.
    Coordinator,
    /// The register of the key's partition.
    Register(KeyKind),
    /// The node that holds the request's interactive transaction.
    OpenTransaction(Session),
}

impl KeyRequest {
    /// Chooses the protocol for a key of this `kind`.
    #[inline]
    pub(crate) fn route(&self, kind: KeyKind) -> KeyRoute {
        if let Some(session) = &self.session {
            return KeyRoute::OpenTransaction(session.clone());
        }
        let needs_register = match &self.operation {
            _ if kind == KeyKind::Strong || self.idempotency.is_some() => true,
            Operation::Increment { .. } | Operation::Touch(_) => true,
            // A plain delete leaves no version that could win a race with an update (race rule).
            _ if self.is_plain_delete() => needs_majorities(&self.options) && !self.key.is_internal(),
            operation => operation.is_conditional(),
        };
        if needs_register { KeyRoute::Register(kind) } else { KeyRoute::Coordinator }
    }

    /// Returns whether this is a delete without a context, a condition or an idempotency key.
    pub(crate) fn is_plain_delete(&self) -> bool {
        matches!(self.operation, Operation::Write { content: None, seen: None, condition: Condition::Always })
            && self.idempotency.is_none()
    }

    /// Returns the part that a coordinator needs.
    pub fn into_command(self) -> Command {
        Command { key: self.key, operation: self.operation, options: self.options }
    }

    /// Returns the request for the register of an eventual key, or `None` for the cleanup of a counter.
    pub(crate) fn into_update(self) -> Option<KeyUpdate> {
        let is_counted = matches!(self.operation, Operation::Counter(_)) && self.operation.adds_value();
        let (operation, seen, condition) = match self.operation {
            Operation::Counter(CounterOperation::Increment { by, ttl_ms }) => {
                (KeyOperation::Increment { by, ttl_ms }, None, Condition::Always)
            }
            Operation::Counter(CounterOperation::Set { value, ttl_ms }) => {
                let value = value.to_string().into();
                let content = NewContent { value, expiry: NewExpiry::Ttl(ttl_ms), ..NewContent::default() };
                (KeyOperation::Put(content), None, Condition::Always)
            }
            operation => operation.into_parts()?,
        };
        let update = KeyUpdate::new(self.key, operation, condition, &self.options);
        Some(KeyUpdate { seen, idempotency: self.idempotency, is_counted, ..update })
    }

    /// Returns the transaction that has the effect of this request on a strong key, or `None` for a counter.
    /// [`super::StrongOutcome::into_only_result`] converts its outcome.
    pub fn into_transaction(self) -> Option<Transaction> {
        let KeyRequest { key, operation, idempotency, author, .. } = self;
        let (operation, _, condition) = operation.into_parts()?;
        let mut transaction = Transaction { idempotency, author, ..Transaction::default() };
        // A record stores the failure of the condition without the value.
        if condition != Condition::Always && transaction.idempotency.is_none() {
            transaction.otherwise = vec![(key.clone(), KeyOperation::Get)];
        }
        if condition != Condition::Always || transaction.idempotency.is_some() {
            transaction.comparisons = vec![(key.clone(), Comparison::Condition(condition))];
        }
        transaction.then = vec![(key, operation)];
        Some(transaction)
    }

    /// Returns the operation for an interactive transaction.
    pub(crate) fn into_interactive(self) -> InteractiveOperation {
        match self.operation {
            Operation::Increment { by, ttl_ms } => {
                InteractiveOperation::Apply(self.key, KeyOperation::Increment { by, ttl_ms })
            }
            Operation::Touch(ttl_ms) => InteractiveOperation::Apply(self.key, KeyOperation::Touch(ttl_ms)),
            operation => InteractiveOperation::Key(self.key, operation),
        }
    }
}

impl Session {
    /// Addresses an operation to the transaction.
    pub fn request(self, operation: InteractiveOperation) -> InteractiveRequest {
        InteractiveRequest { id: self.id, user: Some(self.user), operation }
    }
}

impl From<Command> for KeyRequest {
    fn from(Command { key, operation, options }: Command) -> KeyRequest {
        KeyRequest { key, operation, options, idempotency: None, author: None, session: None }
    }
}

impl From<Command> for Box<KeyRequest> {
    fn from(command: Command) -> Box<KeyRequest> {
        Box::new(command.into())
    }
}

/// Returns false if the client has chosen to do without other nodes or zones.
fn needs_majorities(options: &Options) -> bool {
    let is_local = |quorum| matches!(quorum, Quorum::Count(1) | Quorum::LocalMajority);
    options.sloppiness == Sloppiness::Strict && !is_local(options.r) && !is_local(options.w)
}

#[cfg(test)]
mod tests {
    use super::KeyRoute::{Coordinator, OpenTransaction, Register};
    use super::*;
    use crate::replication::{ContentPatch, IdempotencyKey};
    use dunlin_model::base::{Keyspace, NodeId};
    use dunlin_model::causal::DotSet;
    use dunlin_model::filter::{Patch, PatchFormat};
    use dunlin_model::ring::Partitioning;

    const UPDATE: KeyRoute = Register(KeyKind::Eventual);

    fn request(operation: Operation) -> KeyRequest {
        Command { key: Key::new("k").unwrap(), operation, options: Options::default() }.into()
    }

    fn put(seen: Option<DotSet>, condition: Condition) -> KeyRequest {
        request(Operation::Write { content: Some(NewContent::default()), seen, condition })
    }

    fn delete(seen: Option<DotSet>, condition: Condition) -> KeyRequest {
        request(Operation::Write { content: None, seen, condition })
    }

    #[test]
    fn each_request_has_one_route() {
        use Condition::{Absent, Always, Exists};
        use Quorum::{All, Count, LocalMajority};
        let default = Options::default();
        let context = || Some(DotSet::EMPTY);
        let plain_delete = |options| KeyRequest { options, ..delete(None, Always) };
        let counter = |operation| request(Operation::Counter(operation));
        let patch = Patch::new(PatchFormat::infer(b"{}"), "{}".into()).unwrap();
        let patch = ContentPatch { patch, expiry: NewExpiry::default(), max_bytes: 100 };
        let key = IdempotencyKey { id: [1; 32], fingerprint: [2; 32], claim: None, is_automatic: false };
        let idempotency = Idempotency::of_keys(key, &[&Key::new("k").unwrap()], Partitioning::default());
        let idempotent = |request| KeyRequest { idempotency: idempotency.clone(), ..request };
        let weak = Options { w: Count(1), ..default };
        let routes_of_eventual_keys = [
            ("get", request(Operation::Get), Coordinator),
            ("plain put", put(None, Always), Coordinator),
            ("put with a context", put(context(), Always), Coordinator),
            ("conditional put", put(None, Absent), UPDATE),
            ("conditional put with w=1", KeyRequest { options: weak, ..put(context(), Exists) }, UPDATE),
            ("idempotent put", idempotent(put(None, Always)), UPDATE),
            ("plain delete", plain_delete(default), UPDATE),
            ("plain delete with r=all and w=2", plain_delete(Options { r: All, w: Count(2), ..default }), UPDATE),
            ("plain delete with w=1", plain_delete(weak), Coordinator),
            ("plain delete with r=1", plain_delete(Options { r: Count(1), ..default }), Coordinator),
            ("plain delete with a local w", plain_delete(Options { w: LocalMajority, ..default }), Coordinator),
            ("plain delete with a local r", plain_delete(Options { r: LocalMajority, ..default }), Coordinator),
            ("sloppy plain delete", plain_delete(Options { sloppiness: Sloppiness::Sloppy, ..default }), Coordinator),
            ("delete with a context", delete(context(), Always), Coordinator),
            ("conditional delete", delete(context(), Exists), UPDATE),
            ("idempotent delete with w=1", idempotent(plain_delete(weak)), UPDATE),
            (
                "internal delete",
                KeyRequest { key: Keyspace::Idempotency.key(&[0; 34]), ..delete(None, Always) },
                Coordinator,
            ),
            ("patch", request(Operation::Patch(patch, Always)), UPDATE),
            ("increment", request(Operation::Increment { by: 1, ttl_ms: None }), UPDATE),
            ("touch", request(Operation::Touch(None)), UPDATE),
            ("counter increment", counter(CounterOperation::Increment { by: 1, ttl_ms: None }), Coordinator),
            ("counter reset", counter(CounterOperation::Set { value: 1, ttl_ms: None }), Coordinator),
            ("counter delete", counter(CounterOperation::Delete { seen: None, condition: Always }), Coordinator),
            ("conditional counter delete", counter(CounterOperation::Delete { seen: None, condition: Exists }), UPDATE),
        ];
        let session = Session { id: TransactionId { node: NodeId(1), process: 1, number: 1 }, user: "ann".into() };
        for (name, request, route) in routes_of_eventual_keys {
            assert_eq!(request.route(KeyKind::Eventual), route, "{name}");
            assert_eq!(request.route(KeyKind::Strong), Register(KeyKind::Strong), "{name} of a strong key");
            let within = KeyRequest { session: Some(session.clone()), ..request };
            for kind in [KeyKind::Eventual, KeyKind::Strong] {
                assert_eq!(within.route(kind), OpenTransaction(session.clone()), "{name} in a transaction");
            }
        }
    }
}
