//! Combines the explanations of a request that makes several calls to the core.

use dunlin_core::replication::{Explain, Explanation, ReplicaCall};
use dunlin_runtime::fairness::lock;
use dunlin_runtime::handle::CoreHandle;
use std::cmp::Reverse;
use std::sync::{Arc, Mutex};
use std::time::Instant;

/// The slowest calls to replicas, if the client has asked for them. Clones share the calls.
#[derive(Debug, Clone, Default)]
pub struct Trace(Option<Arc<Recording>>);

#[derive(Debug)]
struct Recording {
    started: Instant,
    /// Each call has the microseconds for which it was awaited.
    calls: Mutex<Vec<(u64, ReplicaCall)>>,
}

impl Trace {
    /// Starts the trace of a request with the option `explain`.
    pub fn new(explain: Option<Explain>) -> Trace {
        let start = || Arc::new(Recording { started: Instant::now(), calls: Mutex::default() });
        Trace((explain == Some(Explain::Yes)).then(start))
    }

    pub(crate) fn explain(&self) -> Explain {
        if self.0.is_some() { Explain::Yes } else { Explain::No }
    }

    /// Adds the explanation of an operation that has just ended.
    pub fn add(&self, explanation: Option<Explanation>) {
        let (Some(recording), Some(Explanation { took_us, calls, .. })) = (&self.0, explanation) else { return };
        let offset_us = (recording.started.elapsed().as_micros() as u64).saturating_sub(took_us);
        let mut slowest = lock(&recording.calls);
        for mut call in calls {
            let awaited_us = call.responded_us.unwrap_or(took_us).saturating_sub(call.sent_us);
            call.sent_us += offset_us;
            call.responded_us = call.responded_us.map(|us| us + offset_us);
            slowest.push((awaited_us, call));
        }
        slowest.sort_by_key(|(awaited_us, _)| Reverse(*awaited_us));
        slowest.truncate(Explanation::MAX_CALLS);
    }

    /// Returns the explanation of the request so far.
    pub fn explanation(&self, core: &CoreHandle) -> Option<Explanation> {
        let recording = self.0.as_ref()?;
        let mut calls = Vec::from_iter(lock(&recording.calls).iter().map(|(_, call)| call.clone()));
        calls.sort_by_key(|call| call.sent_us);
        Some(Explanation {
            coordinator: core.view().me,
            took_us: recording.started.elapsed().as_micros() as u64,
            calls,
        })
    }
}
