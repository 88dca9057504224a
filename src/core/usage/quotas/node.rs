//! Routes the inputs of the quota protocol to the accounts, ledgers and rounds of one node.

use super::account::Account;
use super::context::{Context, Timer};
use super::io::{QuotaEffect, QuotaInput, ScanId};
use super::ledger::Ledger;
use super::rounds::{RoundResult, Rounds, total};
use crate::control::View;
use crate::replication::{MeasurePurpose, QuotaMessage};
use crate::usage::cache::PartitionBytes;
use dunlin_model::base::{KeyPrefix, NodeId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The time from the last change of a coordinator's namespaces or peers until it measures the affected namespaces. By
/// then, the other nodes know the change too.
const REFRESH_DELAY: Duration = Duration::from_secs(1);

/// The quota protocol of one node. It performs no I/O, and has no timer while the cluster is idle.
#[derive(Debug)]
pub struct QuotaNode {
    cx: Context,
    accounts: BTreeMap<KeyPrefix, Account>,
    ledgers: BTreeMap<KeyPrefix, Ledger>,
    rounds: Rounds,
    /// The namespaces with a quota of which this node is the coordinator.
    coordinated: BTreeSet<KeyPrefix>,
    /// The part of `coordinated` that is measured at `refresh_at`, so that no write has to start a round.
    outdated: BTreeSet<KeyPrefix>,
    refresh_at: Time,
    /// The sizes for [`QuotaEffect::Listed`], and the number of its unfinished rounds.
    listed: BTreeMap<KeyPrefix, PartitionBytes>,
    listing_rounds: usize,
}

impl QuotaNode {
    /// Creates the state of a new process. `seed` determines the request ids, so it must differ between processes.
    pub fn new(view: Arc<View>, seed: u64) -> QuotaNode {
        let mut node = QuotaNode {
            cx: Context::new(view, seed),
            accounts: BTreeMap::new(),
            ledgers: BTreeMap::new(),
            rounds: Rounds::default(),
            coordinated: BTreeSet::new(),
            outdated: BTreeSet::new(),
            refresh_at: Time::NEVER,
            listed: BTreeMap::new(),
            listing_rounds: 0,
        };
        node.update_coordinated();
        node
    }

    /// Returns the time at which the node needs [`QuotaInput::Tick`], or [`Time::NEVER`].
    pub fn deadline(&self) -> Time {
        self.cx.timers.first().map_or(Time::NEVER, |(at, _)| *at)
    }

    /// Returns the bytes in a namespace according to the last grant or refusal that this node has received.
    pub fn known_usage(&self, prefix: &KeyPrefix) -> u64 {
        self.accounts.get(prefix).map_or(0, Account::known_usage)
    }

    /// Handles one input at the monotonic time `now`.
    pub fn handle(&mut self, now: Time, input: QuotaInput) -> Vec<QuotaEffect> {
        self.cx.now = now;
        match input {
            QuotaInput::Charge { charge, prefix, limit, bytes } => {
                account(&mut self.accounts, prefix).charge(&mut self.cx, charge, limit, bytes)
            }
            QuotaInput::Release(prefix, charge) => account(&mut self.accounts, prefix).release(&mut self.cx, charge),
            QuotaInput::Deleted(prefix) => account(&mut self.accounts, prefix).on_delete(),
            QuotaInput::Invalidate => self.invalidate(),
            QuotaInput::List(prefixes) => self.list(&prefixes),
            QuotaInput::Message(from, message) => self.on_message(from, message),
            QuotaInput::Scanned { id: ScanId { from, request }, bytes, hint_targets } => {
                self.cx.send(vec![from], QuotaMessage::Measured { request, bytes, hint_targets });
            }
            QuotaInput::View(view) => self.on_view(view),
            QuotaInput::Tick => self.fire_timers(),
        }
        while let Some(message) = self.cx.loopback.pop_front() {
            self.on_message(self.cx.view.me, message);
        }
        std::mem::take(&mut self.cx.effects)
    }

    fn on_message(&mut self, from: NodeId, message: QuotaMessage) {
        self.cx.on_message(from);
        match message {
            QuotaMessage::AllowanceRequest(prefix, request) => {
                ledger(&mut self.ledgers, prefix).on_request(&mut self.cx, &mut self.rounds, from, request);
            }
            QuotaMessage::AllowanceResponse(prefix, response) => {
                if let Some(account) = self.accounts.get_mut(&prefix) {
                    account.on_response(&mut self.cx, from, response);
                }
            }
            // A probe must not wait for other scans.
            QuotaMessage::Measure { request, prefixes, .. } if prefixes.is_empty() => {
                self.cx
                    .send(vec![from], QuotaMessage::Measured { request, bytes: Vec::new(), hint_targets: Vec::new() });
            }
            QuotaMessage::Measure { request, prefixes, purpose } => {
                if purpose == MeasurePurpose::Allowances && from != self.cx.view.me {
                    for prefix in &prefixes {
                        self.on_other_ledger(prefix);
                    }
                }
                self.cx.effects.push(QuotaEffect::Scan(ScanId { from, request }, prefixes));
            }
            QuotaMessage::Measured { request, bytes, hint_targets } => {
                self.on_sizes(from, request, bytes, &hint_targets);
            }
        }
    }

    /// Handles evidence that another node grants allowances in a namespace.
    fn on_other_ledger(&mut self, prefix: &KeyPrefix) {
        let Some(ledger) = self.ledgers.get_mut(prefix) else { return };
        ledger.make_provisional(self.cx.now);
        if ledger.is_idle(self.cx.now) && !self.coordinated.contains(prefix) {
            self.ledgers.remove(prefix);
        }
    }

    fn on_sizes(&mut self, from: NodeId, round: u64, sizes: Vec<PartitionBytes>, hint_targets: &[NodeId]) {
        if let Some(result) = self.rounds.on_response(&self.cx, round, from, sizes, hint_targets) {
            self.on_round_finished(round, result);
        }
    }

    fn on_round_finished(&mut self, round: u64, RoundResult { purpose, sizes, gaps }: RoundResult) {
        if purpose == MeasurePurpose::Display {
            for (prefix, sizes) in sizes {
                gaps.update(self.listed.entry(prefix).or_default(), sizes);
            }
            self.listing_rounds -= 1;
            return self.finish_listing();
        }
        for (prefix, sizes) in sizes {
            if let Some(ledger) = self.ledgers.get_mut(&prefix) {
                ledger.on_measured(&self.cx, round, sizes, &gaps);
                ledger.advance(&mut self.cx, &mut self.rounds);
            }
        }
    }

    fn list(&mut self, prefixes: &[KeyPrefix]) {
        self.listed = prefixes.iter().filter_map(|prefix| self.listed.remove_entry(prefix)).collect();
        for prefixes in prefixes.chunks(Rounds::max_prefixes(&self.cx)) {
            self.rounds.start(&mut self.cx, prefixes, MeasurePurpose::Display);
            self.listing_rounds += 1;
        }
        self.finish_listing();
    }

    fn finish_listing(&mut self) {
        if self.listing_rounds == 0 {
            let totals = self.listed.iter().map(|(prefix, sizes)| (prefix.clone(), total(sizes)));
            self.cx.effects.push(QuotaEffect::Listed(totals.collect()));
        }
    }

    fn fire_timers(&mut self) {
        while self.deadline() <= self.cx.now
            && let Some((_, timer)) = self.cx.timers.pop_first()
        {
            match timer {
                Timer::Account(prefix) => account(&mut self.accounts, prefix).on_timer(&mut self.cx),
                Timer::Ledger(prefix) => ledger(&mut self.ledgers, prefix).advance(&mut self.cx, &mut self.rounds),
                Timer::Round(round) => {
                    if let Some(result) = self.rounds.on_timer(&mut self.cx, round) {
                        self.on_round_finished(round, result);
                    }
                }
                Timer::Refresh => self.refresh(),
            }
        }
    }

    fn on_view(&mut self, view: Arc<View>) {
        let nodes_before = self.cx.up.len();
        let before = self.cx.replace_view(view);
        let view = &self.cx.view;
        let is_new = |node: &NodeId| !before.is_up(*node) || before.boot_id_of(*node) != view.boot_id_of(*node);
        let has_new_peer = self.cx.up.iter().any(is_new);
        if has_new_peer || self.cx.up.len() != nodes_before || !Arc::ptr_eq(&before.namespaces, &view.namespaces) {
            self.update_coordinated();
        }
        // The peer may have been on another side of a network partition, with another coordinator.
        if has_new_peer {
            self.invalidate();
        }
    }

    fn update_coordinated(&mut self) {
        let namespaces = Arc::clone(&self.cx.view.namespaces);
        let limited = namespaces.iter().filter(|(_, namespace)| namespace.max_bytes.is_some());
        let limited: BTreeSet<&KeyPrefix> = limited.map(|(prefix, _)| prefix).collect();
        let coordinated = limited.iter().copied().filter(|prefix| self.cx.is_coordinator(prefix)).cloned().collect();
        let before = std::mem::replace(&mut self.coordinated, coordinated);
        for (prefix, ledger) in &mut self.ledgers {
            if !self.coordinated.contains(prefix) {
                ledger.invalidate();
            }
        }
        self.ledgers.retain(|prefix, ledger| limited.contains(prefix) || !ledger.is_idle(self.cx.now));
        self.accounts.retain(|prefix, account| limited.contains(prefix) || !account.is_idle());
        self.outdated.retain(|prefix| self.coordinated.contains(prefix));
        self.schedule_refresh(self.coordinated.difference(&before).cloned().collect());
    }

    fn invalidate(&mut self) {
        for ledger in self.ledgers.values_mut() {
            ledger.invalidate();
        }
        self.schedule_refresh(self.coordinated.clone());
    }

    fn schedule_refresh(&mut self, prefixes: BTreeSet<KeyPrefix>) {
        if !prefixes.is_empty() {
            self.outdated.extend(prefixes);
            self.refresh_at = self.cx.now + REFRESH_DELAY;
            self.cx.timers.insert((self.refresh_at, Timer::Refresh));
        }
    }

    fn refresh(&mut self) {
        if self.cx.now < self.refresh_at {
            return;
        }
        let outdated = Vec::from_iter(std::mem::take(&mut self.outdated));
        for prefixes in outdated.chunks(Rounds::max_prefixes(&self.cx)) {
            let round = self.rounds.start(&mut self.cx, prefixes, MeasurePurpose::Allowances);
            for prefix in prefixes {
                ledger(&mut self.ledgers, prefix.clone()).join_round(self.cx.now, round);
            }
        }
    }
}

fn account(accounts: &mut BTreeMap<KeyPrefix, Account>, prefix: KeyPrefix) -> &mut Account {
    accounts.entry(prefix).or_insert_with_key(|prefix| Account::new(prefix.clone()))
}

fn ledger(ledgers: &mut BTreeMap<KeyPrefix, Ledger>, prefix: KeyPrefix) -> &mut Ledger {
    ledgers.entry(prefix).or_insert_with_key(|prefix| Ledger::new(prefix.clone()))
}
