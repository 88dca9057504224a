//! The simulator's counterpart of the key-value service for quotas: it charges puts before they reach the core.

use dunlin_core::control::View;
use dunlin_core::node::{Effect, Input, Node};
use dunlin_core::replication::{Failure, KeyRequest, Message, Operation, Outcome, ReportMessage};
use dunlin_core::usage::{QuotaDecision, QuotaEffect, QuotaInput, QuotaNode, UsageCache, UsageScan};
use dunlin_model::base::{KeyPrefix, Now, Time, WallTime};
use dunlin_model::policy::Namespaces;
use dunlin_store::{Disk, KeyFinder, ListError, Log};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Runs the quota protocol in front of a core. A refused put fails with [`Failure::DiskFull`], and one that waits too
/// long with [`Failure::NotReady`]. The id of a request is also that of its charge.
pub(super) struct QuotaDriver {
    quotas: QuotaNode,
    namespaces: Arc<Namespaces>,
    inputs: VecDeque<QuotaInput>,
    /// The undecided puts, with their deadlines.
    waiting: BTreeMap<u64, (Time, Box<KeyRequest>)>,
    /// The namespaces of the puts without a response.
    charged: BTreeMap<u64, KeyPrefix>,
}

impl QuotaDriver {
    pub(super) fn new(view: &Arc<View>, seed: u64) -> Self {
        Self {
            quotas: QuotaNode::new(Arc::clone(view), seed),
            namespaces: Arc::clone(&view.namespaces),
            inputs: VecDeque::new(),
            waiting: BTreeMap::new(),
            charged: BTreeMap::new(),
        }
    }

    pub(super) fn deadline(&self) -> Time {
        self.waiting.values().map(|(deadline, _)| *deadline).fold(self.quotas.deadline(), Time::min)
    }

    /// Passes an input to the quota protocol, to `node`, or to both. `scan` measures prefixes in the store.
    pub(super) fn handle(
        &mut self,
        now: Now,
        input: Input,
        node: &mut Node,
        scan: impl Fn(&[KeyPrefix]) -> Result<UsageScan, ListError>,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(input) = self.intercept(now.time, input, effects) {
            node.handle(now, input, effects);
        }
        self.release_finished(effects);
        while let Some(input) = self.inputs.pop_front() {
            for effect in self.quotas.handle(now.time, input) {
                match effect {
                    QuotaEffect::Send(to, message) => {
                        effects.push(Effect::Send {
                            to: to.into_iter().collect(),
                            message: Message::Report(ReportMessage::Quota(message)),
                        });
                    }
                    QuotaEffect::Scan(id, prefixes) => {
                        let Ok(scan) = scan(&prefixes) else { continue };
                        let hint_targets = node.status().hints.keys().copied().collect();
                        self.inputs.push_back(QuotaInput::Scanned { id, bytes: scan.bytes, hint_targets });
                    }
                    QuotaEffect::Decided(request, decision) => {
                        let Some((deadline, mut command)) = self.waiting.remove(&request) else { continue };
                        if decision == QuotaDecision::Accepted {
                            command.options.timeout_ms = deadline.since(now.time).as_millis() as u64;
                            node.handle(now, Input::Command { request, command }, effects);
                        } else {
                            effects.push(Effect::Respond { request, outcome: Outcome::Failed(Failure::DiskFull) });
                        }
                    }
                    QuotaEffect::Listed(_) => {}
                }
            }
            self.release_finished(effects);
        }
    }

    /// Returns the input if the core must handle it now.
    fn intercept(&mut self, now: Time, input: Input, effects: &mut Vec<Effect>) -> Option<Input> {
        match &input {
            Input::Message { from, message: Message::Report(ReportMessage::Quota(message)) } => {
                self.inputs.push_back(QuotaInput::Message(*from, message.clone()));
                return None;
            }
            Input::View(view) => {
                self.namespaces = Arc::clone(&view.namespaces);
                self.inputs.push_back(QuotaInput::View(Arc::clone(view)));
            }
            Input::Tick => {
                self.inputs.push_back(QuotaInput::Tick);
                for (request, _) in self.waiting.iter().filter(|(_, (deadline, _))| *deadline <= now) {
                    effects.push(Effect::Respond { request: *request, outcome: Outcome::Failed(Failure::NotReady) });
                }
            }
            Input::Command { request, command } => {
                if let Operation::Write { content: Some(content), .. } = &command.operation
                    && let Some((prefix, namespace)) = self.namespaces.matches(command.key.as_bytes()).next()
                    && let Some(limit) = namespace.max_bytes
                {
                    let bytes = (command.key.as_bytes().len() + content.bytes()) as u64;
                    self.inputs.push_back(QuotaInput::Charge {
                        charge: *request,
                        prefix: prefix.clone(),
                        limit,
                        bytes,
                    });
                    self.charged.insert(*request, prefix.clone());
                    let deadline = now + Duration::from_millis(command.options.timeout_ms);
                    self.waiting.insert(*request, (deadline, command.clone()));
                    return None;
                }
            }
            _ => {}
        }
        Some(input)
    }

    fn release_finished(&mut self, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Respond { request, .. } = effect
                && let Some(prefix) = self.charged.remove(request)
            {
                self.waiting.remove(request);
                self.inputs.push_back(QuotaInput::Release(prefix, *request));
            }
        }
    }
}

/// Measures `prefixes` in a store, without cached ranges.
pub(super) fn scan<D: Disk>(
    now: WallTime,
    log: &Log<D>,
    finder: &KeyFinder<D>,
    prefixes: &[KeyPrefix],
) -> Result<UsageScan, ListError> {
    let mut scan = UsageScan::of_prefixes(prefixes);
    while !scan.is_finished() {
        scan.step(now, &UsageCache::default(), finder, || Ok(log.key_snapshot()))?;
    }
    Ok(scan)
}
