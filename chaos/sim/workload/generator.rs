//! Generates requests, records them in the oracle, and checks each response against the history.

use super::causal_history::{CausalHistory, Learned, Link, Replicated};
use super::copies::eventual;
use super::pages::{PageRequest, Pages};
use super::quorums::{draw_options, read_quorum, read_size, size, zone_of};
use crate::checkers::{
    Lineage, ObservedPage, ObservedRead, Property, Superseded, Violation, check_accurate_errors, check_available,
    check_integrity, check_listing, check_one_winner, check_resurrected, check_siblings, check_stale, covers,
};
use crate::config::{RunConfig, eventual_key};
use crate::oracle::{Oracle, Seen, Write, WriteId, WriteKind, WriteSet, WriteStatus, value_of, write_of};
use dunlin_core::replication::{
    Command, Condition, Explain, ListCommand, NewContent, Operation, Options, Outcome, Overlap, Quorum, ReadRepair,
    ReadResult, Sloppiness, WriteResult,
};
use dunlin_model::base::{Key, Random, Time};
use dunlin_model::causal::{Dot, DotSet, Filled, Outline, Version};
use dunlin_store::{Body, Record};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Returns the states of a key on all disks, or `None` if a disk cannot be read.
pub(super) type OnDisks<'a> = &'a dyn Fn(&Key) -> Option<Vec<Outline>>;

/// The number of recent tokens per key that clients share with each other.
const SHARED_TOKENS: usize = 6;

/// Fraction of the writes that are conditional.
const CONDITIONAL: f64 = 0.2;

/// The same fraction in a run without faults.
const CONDITIONAL_WITHOUT_FAULTS: f64 = 0.5;

/// One request out of this many sets `explain`.
const EXPLAINED: u64 = 16;

/// The maximum TTL. Most values with a TTL expire before the run ends.
const MAX_TTL_MS: u64 = 10_000;

/// The client index of the simulator's own final requests.
pub(super) const HARNESS: usize = usize::MAX;

/// The options of the final requests.
pub(super) const FINAL_OPTIONS: Options = Options {
    r: Quorum::Majority,
    w: Quorum::Majority,
    sloppiness: Sloppiness::Strict,
    timeout_ms: 5_000,
    explain: Explain::No,
    read_repair: ReadRepair::Background,
    overlap: Overlap::Unknown,
};

/// A client's token, together with the writes that it covers according to the oracle.
#[derive(Debug, Clone)]
struct Token {
    context: DotSet,
    /// The dots of the values that were returned with the token.
    live: DotSet,
    live_hash: u64,
    known: WriteSet,
}

/// A single-key request in flight.
#[derive(Debug, Clone)]
struct PendingRequest {
    client: usize,
    key: usize,
    write: Option<WriteId>,
    copies: usize,
    reads: usize,
    /// The requested W and R.
    quorums: [Quorum; 2],
    /// The zone of the node that received the request.
    zone: Option<u8>,
    strict: bool,
    begun: Time,
}

/// A generated request.
pub(crate) enum ClientRequest {
    /// A read or write of one key.
    Command(Command),
    /// A write with an idempotency key.
    Idempotent(dunlin_core::replication::KeyRequest),
    /// A listing of one page of keys.
    List(ListCommand),
    Strong(dunlin_core::replication::StrongCommand),
}

/// The state of all clients and the history of their requests.
pub(crate) struct Workload {
    random: Random,
    config: RunConfig,
    /// The replication factor, limited to the number of nodes.
    replicas: usize,
    keys: Vec<Key>,
    open: BTreeMap<u64, PendingRequest>,
    /// The last token for each (client, key).
    tokens: BTreeMap<(usize, usize), Token>,
    /// For each key, the most recent tokens of all clients.
    shared: BTreeMap<usize, VecDeque<Token>>,
    /// The condition of each generated write.
    conditions: BTreeMap<WriteId, Condition>,
    causal: CausalHistory,
    pages: Pages,
    oracle: Oracle,
    /// The number of requests that remain to be sent.
    remaining: usize,
}

impl Workload {
    pub(crate) fn new(config: &RunConfig, replicas: usize, mut random: Random) -> Self {
        let keys = (0..config.keys).map(|number| eventual_key(config, number, random.u64())).collect();
        let pages = Pages::new(random.clone().fork());
        Self {
            random,
            config: config.clone(),
            replicas,
            keys,
            open: BTreeMap::new(),
            tokens: BTreeMap::new(),
            shared: BTreeMap::new(),
            conditions: BTreeMap::new(),
            pages,
            causal: CausalHistory::default(),
            // With the largest N, two quorums whose sum exceeds it overlap in every layout.
            oracle: Oracle::new(config.keys + config.counters, replicas.max(config.max_replicas)),
            remaining: config.operations,
        }
    }

    pub(super) fn oracle(&self) -> &Oracle {
        &self.oracle
    }

    pub(super) fn oracle_mut(&mut self) -> &mut Oracle {
        &mut self.oracle
    }

    /// Returns whether the clients have sent all requests of the run.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.remaining == 0
    }

    /// Draws the next request of `client`. A write is added to the history before it is sent.
    pub(super) fn next(&mut self, client: usize, zone: Option<u8>, request: u64, now: Time) -> ClientRequest {
        self.remaining = self.remaining.saturating_sub(1);
        if self.config.listings > 0.0 && self.random.chance(self.config.listings) {
            let options = draw_options(&self.config, self.replicas, &mut self.random);
            return ClientRequest::List(self.pages.next(client, zone, request, now, options));
        }
        let key = self.draw_key();
        let explain = if request.is_multiple_of(EXPLAINED) { Explain::Yes } else { Explain::No };
        let mut options = Options { explain, ..draw_options(&self.config, self.replicas, &mut self.random) };
        let is_read = self.random.chance(self.config.reads);
        if !is_read {
            options.overlap = Overlap::Unknown;
        }
        let mut pending = PendingRequest { zone, ..self.pending_request(client, key, &options, now) };
        let operation = if is_read { Operation::Get } else { self.write(&mut pending) };
        self.open.insert(request, pending);
        ClientRequest::Command(Command { key: self.keys[key].clone(), operation, options })
    }

    /// Returns the write of a request in flight.
    pub(crate) fn write_of(&self, request: u64) -> Option<WriteId> {
        self.open.get(&request)?.write
    }

    /// Returns the key of a request in flight.
    pub(super) fn key_of(&self, request: u64) -> Option<&Key> {
        self.keys.get(self.open.get(&request)?.key)
    }

    /// Returns a strict read for the final checks.
    pub(crate) fn final_read(&mut self, key: usize, r: Quorum, request: u64, now: Time) -> Command {
        let options = Options { r, ..FINAL_OPTIONS };
        self.scripted_request(HARNESS, key, None, options, request, now)
    }

    /// Returns a put that supersedes the values of the final reads.
    pub(crate) fn final_write(&mut self, key: usize, request: u64, now: Time) -> Command {
        self.scripted_request(HARNESS, key, Some(WriteKind::Put), FINAL_OPTIONS, request, now)
    }

    pub(super) fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Replaces the randomly named keys.
    pub(crate) fn set_keys(&mut self, keys: Vec<Key>) {
        self.keys = keys;
    }

    /// Returns a read if `write` is `None`, and otherwise a write with the client's last token for the key. A client
    /// without a token sends a plain write.
    pub(crate) fn scripted_request(
        &mut self,
        client: usize,
        key: usize,
        write: Option<WriteKind>,
        options: Options,
        request: u64,
        now: Time,
    ) -> Command {
        let mut pending = self.pending_request(client, key, &options, now);
        let operation = match write {
            None => Operation::Get,
            Some(kind) => {
                let token = self.tokens.get(&(client, key)).cloned();
                let content = self.begin(&mut pending, kind, token.as_ref(), None);
                Operation::Write { content, seen: token.map(|token| token.context), condition: Condition::Always }
            }
        };
        self.open.insert(request, pending);
        Command { key: self.keys[key].clone(), operation, options }
    }

    fn pending_request(&self, client: usize, key: usize, options: &Options, begun: Time) -> PendingRequest {
        let strict = options.sloppiness == Sloppiness::Strict;
        let copies = size(&self.config, self.replicas, options.w);
        let reads = read_size(&self.config, self.replicas, options);
        let quorums = [options.w, options.r];
        PendingRequest { client, key, write: None, copies, reads, quorums, zone: None, strict, begun }
    }

    fn draw_key(&mut self) -> usize {
        let unit = self.random.unit().powf(1.0 + self.config.skew);
        ((unit * self.keys.len() as f64) as usize).min(self.keys.len() - 1)
    }

    fn write(&mut self, pending: &mut PendingRequest) -> Operation {
        let kind = if self.random.chance(self.config.deletes) { WriteKind::Delete } else { WriteKind::Put };
        let token = if self.config.racing {
            self.shared.get(&pending.key).and_then(VecDeque::back).cloned()
        } else {
            (!self.random.chance(self.config.plain)).then(|| self.draw_token(pending))
        };
        let ttl_ms = if kind == WriteKind::Put { self.draw_ttl() } else { None };
        let content = self.begin(pending, kind, token.as_ref(), ttl_ms);
        let condition = self.draw_condition(token.as_ref());
        self.conditions.extend(pending.write.map(|id| (id, condition.clone())));
        Operation::Write { content, seen: token.map(|token| token.context), condition }
    }

    /// Adds a write to the history. Returns its content if it is a put.
    fn begin(
        &mut self,
        pending: &mut PendingRequest,
        kind: WriteKind,
        token: Option<&Token>,
        ttl_ms: Option<u64>,
    ) -> Option<NewContent> {
        let write = Write {
            key: pending.key,
            kind,
            seen: token.map_or(Seen::Unknown, |token| Seen::Exactly(token.known.clone())),
            invoked: pending.begun,
            ended: Time::NEVER,
            status: WriteStatus::Pending,
            copies: pending.copies,
            zone: zone_of(pending.quorums[0], pending.zone),
            reads: pending.reads,
            strict: pending.strict,
            expires: ttl_ms.map(|ttl_ms| pending.begun + Duration::from_millis(ttl_ms)),
        };
        let id = self.oracle.begin(write);
        pending.write = Some(id);
        if let Some(token) = token {
            let live = token.live.clone();
            let context = token.context.clone();
            self.causal.sent(pending.key, id, Superseded { live, context });
        }
        (kind == WriteKind::Put).then(|| self.content(id, ttl_ms))
    }

    /// Usually returns the client's own last token, and sometimes an older one or that of another client. A client
    /// without a token gets an empty one.
    fn draw_token(&mut self, pending: &PendingRequest) -> Token {
        let shared: Vec<&Token> = self.shared.get(&pending.key).into_iter().flatten().collect();
        if !shared.is_empty() && self.random.chance(0.3) {
            return shared[self.random.below(shared.len() as u64) as usize].clone();
        }
        let own = self.tokens.get(&(pending.client, pending.key)).cloned();
        own.unwrap_or(Token { context: DotSet::EMPTY, live: DotSet::EMPTY, live_hash: 0, known: WriteSet::default() })
    }

    fn draw_condition(&mut self, token: Option<&Token>) -> Condition {
        if self.config.racing {
            let present = token.filter(|token| !token.live.is_empty());
            return present.map_or(Condition::Absent, |token| Condition::LiveHashIn(vec![token.live_hash]));
        }
        if !self.random.chance(if self.config.is_fault_free() { CONDITIONAL_WITHOUT_FAULTS } else { CONDITIONAL }) {
            return Condition::Always;
        }
        match (self.random.below(3), token) {
            (0, _) => Condition::Exists,
            (1, Some(token)) => Condition::LiveHashIn(vec![token.live_hash]),
            _ => Condition::Absent,
        }
    }

    fn draw_ttl(&mut self) -> Option<u64> {
        let expires = self.config.expiring > 0.0 && self.random.chance(self.config.expiring);
        expires.then(|| self.random.between(1, MAX_TTL_MS))
    }

    fn content(&mut self, id: WriteId, ttl_ms: Option<u64>) -> NewContent {
        let padding = self.random.below(self.config.padding as u64 + 1) as usize;
        let value = value_of(id, padding);
        self.pages.record_value(value.clone());
        NewContent {
            value,
            content_type: "application/octet-stream".into(),
            metadata: Vec::new(),
            expiry: ttl_ms.into(),
            chunks: None,
        }
    }

    /// Records and checks a response. Returns the client that sent the request, and any violations.
    pub(super) fn check_response(
        &mut self,
        request: u64,
        outcome: Outcome,
        now: Time,
        on_disks: OnDisks<'_>,
    ) -> (Option<usize>, Vec<Violation>) {
        if let Some(pending) = self.pages.complete(request) {
            return (Some(pending.client), self.check_page(&pending, outcome, now));
        }
        let Some(pending) = self.open.remove(&request) else { return (None, Vec::new()) };
        let mut violations = Vec::new();
        if self.config.is_fault_free() {
            violations.extend(check_available(&outcome));
        }
        match outcome {
            Outcome::Read(result) => violations.extend(self.check_read(&pending, &result, now)),
            Outcome::Written(result) => violations.extend(self.check_write(&pending, result, now, on_disks)),
            Outcome::Listed(_)
            | Outcome::Explained(..)
            | Outcome::Strong(_)
            | Outcome::Changes(_)
            | Outcome::Incremented { .. } => violations.push(Violation {
                property: Property::AccurateErrors,
                detail: "the response to a single-key request has the wrong kind".into(),
            }),
            Outcome::PreconditionFailed { .. } => self.end(&pending, WriteStatus::NotWritten, now),
            Outcome::Failed(failure) if failure.nothing_written() => self.end(&pending, WriteStatus::NotWritten, now),
            Outcome::Failed(_) => self.end(&pending, WriteStatus::Indeterminate, now),
        }
        (Some(pending.client), violations)
    }

    /// Records that a request will get no response because its node has stopped. Returns the client that sent it.
    pub(super) fn abandoned(&mut self, request: u64, now: Time) -> Option<usize> {
        if let Some(pending) = self.pages.complete(request) {
            return Some(pending.client);
        }
        let pending = self.open.remove(&request)?;
        self.end(&pending, WriteStatus::Indeterminate, now);
        Some(pending.client)
    }

    fn end(&mut self, pending: &PendingRequest, status: WriteStatus, now: Time) {
        if let Some(write) = pending.write {
            self.oracle.end(write, status, now);
        }
    }

    /// Checks the values of a read, and returns the writes that produced them.
    pub(crate) fn observed_values(&mut self, key: usize, result: &ReadResult) -> (WriteSet, Vec<Violation>) {
        let values = result.state.versions.iter().map(|version| version.content.value.as_ref());
        let (writes, mut violations) = check_integrity(&self.oracle, key, values);
        for version in &result.state.versions {
            let Some(write) = write_of(&version.content.value) else { continue };
            if self.oracle.contains(write) {
                violations.extend(self.learn(key, write, version.dot));
            }
        }
        violations.extend(check_accurate_errors(&self.oracle, key, &writes));
        (writes, violations)
    }

    /// Records a replication message. For a plain put that gets no response, it is the only evidence of the superseded
    /// writes.
    pub(crate) fn replicated(&mut self, state: &Filled, dots: &DotSet) {
        self.find_races(&state.versions, |dot| covers(&state.context, dot) && !state.has(dot));
        for version in state.versions.iter().filter(|version| covers(dots, version.dot)) {
            let write = write_of(&version.content.value).filter(|write| self.oracle.contains(*write));
            if let Some(write) = write.filter(|write| self.oracle.past(*write).is_none()) {
                let sent = Replicated { live: state.live_dots(), context: state.context.clone() };
                self.causal.replicated(self.oracle.write(write).key, write, version.dot, sent);
            }
        }
    }

    /// Lets a plain put stand for the puts that lose a race with it (race rule).
    fn find_races(&mut self, versions: &[Version], supersedes: impl Fn(Dot) -> bool) {
        for version in versions {
            let Some(write) = write_of(&version.content.value).filter(|write| self.oracle.contains(*write)) else {
                continue;
            };
            for (winner, loser) in self.causal.add_version(self.oracle.write(write).key, write, version, &supersedes) {
                self.oracle.may_supersede(*winner, *loser);
            }
        }
    }

    /// Records that a running node received a state of `key`.
    pub(crate) fn delivered(&mut self, node: usize, key: &Key, state: &Filled) {
        if let Some(key) = self.keys.iter().position(|known| known == key) {
            self.causal.delivered(node, key, &state.context);
        }
    }

    /// Records that a coordinator received a replica's state, which it may use for read repair.
    pub(crate) fn read_response_delivered(&mut self, node: usize, state: &Filled) {
        let mut writes = state.versions.iter().filter_map(|version| write_of(&version.content.value));
        if let Some(write) = writes.find(|write| self.oracle.contains(*write)) {
            self.causal.delivered(node, self.oracle.write(write).key, &state.context);
        }
    }

    /// Records that recovery on `node` found these dots in the partition whose keys match `in_partition`.
    pub(super) fn recovered(&mut self, node: usize, dots: &DotSet, in_partition: impl Fn(&Key) -> bool) {
        for (number, _) in self.keys.iter().enumerate().filter(|(_, key)| in_partition(key)) {
            self.causal.stored(node, number, dots);
        }
    }

    /// Records that `record` has become durable on `node`.
    pub(super) fn stored(&mut self, node: usize, record: &Record) {
        // A version that was not replicated is stored without its context.
        self.find_races(record.body.versions(), |_| false);
        let Some((key, dots)) = written_by(record) else { return };
        if let Some(key) = self.keys.iter().position(|known| known == key) {
            self.causal.stored(node, key, &dots);
        }
    }

    /// Updates the orphaned puts after a clock reset. See [`CausalHistory::mark_orphans`].
    pub(super) fn mark_orphans(&mut self, is_orphan: impl Fn(&Key, Dot) -> bool) {
        self.causal.mark_orphans(|key, dot| is_orphan(&self.keys[key], dot));
    }

    /// Returns the recorded dots and contexts of a key.
    pub(crate) fn lineage(&self, key: usize) -> Lineage {
        self.causal.lineage(key)
    }

    fn learn(&mut self, key: usize, write: WriteId, dot: Dot) -> Option<Violation> {
        match self.causal.learn(key, write, dot) {
            Learned::AlreadyKnown => None,
            Learned::SecondDot => Some(Violation {
                property: Property::ForwardOnce,
                detail: format!("{write:?} of key {key} was applied twice, the second time as {dot:?}"),
            }),
            Learned::ClaimedBy(plain) => {
                plain.into_iter().for_each(|by| self.oracle.claim(by, write));
                None
            }
        }
    }

    fn check_read(&mut self, pending: &PendingRequest, result: &ReadResult, now: Time) -> Vec<Violation> {
        let (writes, mut violations) = self.observed_values(pending.key, result);
        let known = self.oracle.causal_past(&writes);
        let PendingRequest { key, reads, strict, begun, .. } = *pending;
        let observed = ObservedRead {
            key,
            writes,
            reads,
            zone: zone_of(pending.quorums[1], pending.zone),
            strict,
            begun,
            ended: now,
        };
        violations.extend(check_resurrected(&self.oracle, &observed));
        violations.extend(check_stale(&self.oracle, &observed));
        if self.config.is_fault_free() {
            violations.extend(check_siblings(&self.oracle, &observed));
        }
        let state = &result.state;
        let context = state.context.clone();
        let live = state.live_dots();
        let live_hash = state.live_hash();
        self.remember(pending, Token { context, live, live_hash, known });
        violations
    }

    /// Checks a page. Each key that the page omits is checked like a read that returned no value.
    fn check_page(&mut self, pending: &PageRequest, outcome: Outcome, now: Time) -> Vec<Violation> {
        let page = match outcome {
            Outcome::Listed(page) => *page,
            other if self.config.is_fault_free() => return check_available(&other).into_iter().collect(),
            _ => return Vec::new(),
        };
        let reads = read_size(&self.config, self.replicas, &pending.options);
        check_listing(
            &self.oracle,
            &self.keys,
            &ObservedPage {
                query: &pending.query,
                page: &page,
                reads,
                zone: zone_of(read_quorum(&pending.options), pending.zone),
                begun: pending.begun,
                ended: now,
            },
        )
    }

    fn check_write(
        &mut self,
        pending: &PendingRequest,
        result: WriteResult,
        now: Time,
        on_disks: OnDisks<'_>,
    ) -> Vec<Violation> {
        let Some(id) = pending.write else {
            return vec![Violation {
                property: Property::AccurateErrors,
                detail: "the response to a read is a write result".into(),
            }];
        };
        let plain = self.oracle.past(id).is_none();
        self.oracle.end(id, WriteStatus::Acknowledged, now);
        let dot = result.live.dots().next();
        let violation = dot.and_then(|dot| self.learn(pending.key, id, dot));
        if plain {
            self.record_claims(pending.key, id, &result.context, on_disks);
        }
        let known = self.oracle.causal_past(&[id].into_iter().collect());
        let live_hash = dunlin_model::causal::live_hash(result.live.dots());
        self.remember(pending, Token { context: result.context, live: result.live, live_hash, known });
        violation.into_iter().chain(check_one_winner(&self.oracle, &self.conditions, id)).collect()
    }

    fn record_claims(&mut self, key: usize, id: WriteId, context: &DotSet, on_disks: OnDisks<'_>) {
        let states = || on_disks(&self.keys[key]);
        let links = if self.oracle.lost_any_disk() {
            self.causal.superseded_by_unobserved(key, context, states)
        } else {
            Vec::new()
        };
        let claimed = self.causal.claim(key, id, context.clone()).into_iter().map(Link::Known);
        for link in claimed.chain(links) {
            match link {
                Link::Known(victim) | Link::Forgotten(victim) if victim == id => {}
                Link::Known(victim) => self.oracle.claim(id, victim),
                Link::Forgotten(victim) => self.oracle.may_supersede(id, victim),
            }
        }
    }

    /// Discards all tokens, as after a change of the token secret.
    pub(crate) fn forget_tokens(&mut self) {
        self.tokens.clear();
        self.shared.clear();
    }

    fn remember(&mut self, pending: &PendingRequest, token: Token) {
        let shared = self.shared.entry(pending.key).or_default();
        shared.push_back(token.clone());
        if shared.len() > SHARED_TOKENS {
            shared.pop_front();
        }
        self.tokens.insert((pending.client, pending.key), token);
    }
}

/// Returns the key of a record, and the dots that it applies or whose values it contains.
fn written_by(record: &Record) -> Option<(&Key, DotSet)> {
    let (key, dots, versions) = match &record.body {
        Body::Object { key, object, dots, .. } => (key, dots, object.versions.as_slice()),
        Body::Hint(hint) => (&hint.key, &hint.dots, hint.state.versions.as_slice()),
        _ => return None,
    };
    Some((key, eventual(dots).dots().chain(versions.iter().map(|version| version.dot)).collect()))
}
