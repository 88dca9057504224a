//! The operations inside a batch or a transaction, for the request log and the counts by caller.

use dunlin_api::{BatchResult, Role};
use dunlin_model::base::Key;
use dunlin_service::auth::Caller;
use dunlin_service::kv::{KeyValueService, Operation, Write};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Maximum number of keys in a line of the log.
const MAX_KEYS: usize = 8;

/// A response extension. It is not sent to the client.
#[derive(Debug, Clone, Default)]
pub(crate) struct Operations {
    /// The number of permitted operations by name.
    counts: BTreeMap<&'static str, u64>,
    /// The number of errors by status and code.
    errors: BTreeMap<(u16, Cow<'static, str>), u64>,
    /// The first keys.
    keys: Vec<Key>,
}

impl Operations {
    pub(crate) fn new(caller: &Caller, operations: &[Operation]) -> Operations {
        let mut summary = Operations::default();
        for operation in operations {
            let (name, role, key) = match operation {
                Operation::Get(request) => ("get", Role::Read, &request.key),
                Operation::Write(request, write) => (name_of(write), Role::Write, &request.key),
                Operation::Transaction(_) => continue,
            };
            if caller.authorize_key(role, key).is_ok() {
                *summary.counts.entry(name).or_default() += 1;
                summary.add_key(key);
            }
        }
        summary
    }

    pub(crate) fn add_key(&mut self, key: &Key) {
        if self.keys.len() < MAX_KEYS && !self.keys.contains(key) {
            self.keys.push(key.clone());
        }
    }

    pub(crate) fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Adds the operations to the counts of `caller`.
    pub(crate) fn count_for(&self, caller: &Caller, service: &KeyValueService) {
        for (name, count) in &self.counts {
            service.core().callers().add(caller.unscoped_name(), name, *count);
        }
    }

    pub(crate) fn add_result(&mut self, result: &BatchResult) {
        if let Some(problem) = &result.problem {
            *self.errors.entry((result.status, problem.code.clone())).or_default() += 1;
        }
    }

    /// Returns the status, the code and the number of each kind of error.
    pub(crate) fn errors(&self) -> impl Iterator<Item = (u16, &str, u64)> {
        self.errors.iter().map(|((status, code), count)| (*status, &**code, *count))
    }

    /// Returns a text such as `500 delete, 2 put`.
    pub(crate) fn describe(&self) -> String {
        Vec::from_iter(self.counts.iter().map(|(name, count)| format!("{count} {name}"))).join(", ")
    }
}

fn name_of(write: &Write) -> &'static str {
    match write {
        Write::Put(..) | Write::Reset(..) => "put",
        Write::Patch(..) => "patch",
        Write::Delete => "delete",
        Write::Increment(..) | Write::IncrementField(..) => "increment",
        Write::Touch(_) => "touch",
    }
}
