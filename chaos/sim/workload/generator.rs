//! Clients: what they ask, what they remember, what they check in every answer.

use super::causal_history::{CausalHistory, Learned, Link, Replicated};
use super::pages::{PageRequest, Pages};
use crate::checkers::{
    ObservedPage, ObservedRead, Property, Superseded, Violation, check_accurate_errors, check_available, check_dots,
    check_integrity, check_listing, check_quorum, check_resurrected, check_siblings, check_stale, covers,
};
use crate::config::{Fault, RunConfig};
use crate::oracle::{Oracle, Seen, Write, WriteId, WriteKind, WriteSet, WriteStatus, value_of, write_of};
use dunlin_core::base::{Key, Random, Time};
use dunlin_core::causal::{Dot, DotSet, Filled, Outline};
use dunlin_core::replication::{
    Command, Condition, Explain, ListCommand, NewContent, Operation, Options, Outcome, Quorum, ReadResult, Sloppiness,
    WriteResult,
};
use dunlin_core::store::{Body, Record};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The states of a key on all disks; `None` if one cannot be read.
pub(super) type OnDisks<'a> = &'a dyn Fn(&Key) -> Option<Vec<Outline>>;

/// How many recent contexts of a key clients pass around.
const SHARED_TOKENS: usize = 6;

/// Share of writes that carry a condition.
const CONDITIONAL: f64 = 0.05;

/// Of so many requests one wants an account.
const EXPLAINED: u64 = 16;

/// Longest time to live: most are over before the run is.
const MAX_TTL_MS: u64 = 10_000;

/// The harness itself, where a client is named.
pub(super) const HARNESS: usize = usize::MAX;

/// How the harness asks at the end of a run.
const FINAL_OPTIONS: Options = Options {
    r: Quorum::Majority,
    w: Quorum::Majority,
    sloppiness: Sloppiness::Strict,
    timeout_ms: 5_000,
    explain: Explain::No,
};

/// A context as a client keeps it: opaque to the client, with what the oracle knows of it.
#[derive(Debug, Clone)]
struct Token {
    context: DotSet,
    /// Of what it was shown with.
    live: DotSet,
    live_hash: u64,
    known: WriteSet,
}

/// A request that a client waits for.
#[derive(Debug, Clone)]
struct PendingRequest {
    client: usize,
    key: usize,
    write: Option<WriteId>,
    copies: usize,
    reads: usize,
    /// W and R, as they were asked for.
    quorums: [Quorum; 2],
    strict: bool,
    begun: Time,
}

/// What a client wishes.
pub(super) enum ClientRequest {
    /// Something about one key.
    Command(Command),
    /// A page of keys.
    List(ListCommand),
}

/// All clients of a run, and their history.
pub(crate) struct Workload {
    random: Random,
    config: RunConfig,
    /// Copies of every key: N, or the nodes if there are fewer.
    replicas: usize,
    keys: Vec<Key>,
    open: BTreeMap<u64, PendingRequest>,
    /// Per client and key: the last token it was given.
    tokens: BTreeMap<(usize, usize), Token>,
    /// Per key: recent tokens of all clients.
    shared: BTreeMap<usize, VecDeque<Token>>,
    causal: CausalHistory,
    pages: Pages,
    /// What clients were told.
    oracle: Oracle,
    /// Requests that clients have yet to send.
    remaining: usize,
    /// Acknowledged writes and successful reads.
    succeeded: u64,
}

impl Workload {
    /// Clients of this run.
    pub(crate) fn new(swarm: &RunConfig, replicas: usize, mut random: Random) -> Self {
        let keys = (0..swarm.keys).map(|number| key_named(number, random.u64())).collect();
        let pages = Pages::new(random.clone().fork());
        Self {
            random,
            config: swarm.clone(),
            replicas,
            keys,
            open: BTreeMap::new(),
            tokens: BTreeMap::new(),
            shared: BTreeMap::new(),
            pages,
            causal: CausalHistory::default(),
            // Two quorums meet if together they are more than this.
            oracle: Oracle::new(swarm.keys, replicas.max(swarm.max_replicas)),
            remaining: swarm.operations,
            succeeded: 0,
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

    /// Returns the number of successful requests.
    pub(crate) fn succeeded(&self) -> u64 {
        self.succeeded
    }

    /// What a client asks next. A write is in the history before it is sent.
    pub(super) fn next(&mut self, client: usize, request: u64, now: Time) -> ClientRequest {
        self.remaining = self.remaining.saturating_sub(1);
        if self.config.listings > 0.0 && self.random.chance(self.config.listings) {
            let options = self.draw_options();
            return ClientRequest::List(self.pages.next(client, request, now, options));
        }
        let key = self.draw_key();
        let explain = if request.is_multiple_of(EXPLAINED) { Explain::Yes } else { Explain::No };
        let options = Options { explain, ..self.draw_options() };
        let is_read = self.random.chance(self.config.reads);
        let mut asked = self.pending_request(client, key, &options, now);
        let operation = if is_read { Operation::Get } else { self.write(&mut asked) };
        self.open.insert(request, asked);
        ClientRequest::Command(Command { key: self.keys[key].clone(), operation, options })
    }

    /// The write that an open request is for.
    pub(crate) fn write_of(&self, request: u64) -> Option<WriteId> {
        self.open.get(&request)?.write
    }

    /// The key that an open request is about.
    pub(super) fn key_of(&self, request: u64) -> Option<&Key> {
        self.keys.get(self.open.get(&request)?.key)
    }

    /// A read of everything there is of a key, for the end of a run.
    pub(crate) fn final_read(&mut self, key: usize, r: Quorum, request: u64, now: Time) -> Command {
        let options = Options { r, ..FINAL_OPTIONS };
        self.scripted_request(HARNESS, key, None, options, request, now)
    }

    /// A put over what the last reads showed, for the end of a run.
    pub(crate) fn final_write(&mut self, key: usize, request: u64, now: Time) -> Command {
        self.scripted_request(HARNESS, key, Some(WriteKind::Put), FINAL_OPTIONS, request, now)
    }

    /// Gives the keys these names.
    pub(crate) fn set_keys(&mut self, keys: Vec<Key>) {
        self.keys = keys;
    }

    /// What the harness itself has a client ask: a read, or a write that takes what the client was last shown of the key for seen. A client
    /// that was shown nothing writes without token.
    pub(crate) fn scripted_request(
        &mut self,
        client: usize,
        key: usize,
        write: Option<WriteKind>,
        options: Options,
        request: u64,
        now: Time,
    ) -> Command {
        let mut asked = self.pending_request(client, key, &options, now);
        let operation = match write {
            None => Operation::Get,
            Some(kind) => {
                let token = self.tokens.get(&(client, key)).cloned();
                let content = self.begin(&mut asked, kind, token.as_ref(), None);
                Operation::Write { content, seen: token.map(|token| token.context), condition: Condition::Always }
            }
        };
        self.open.insert(request, asked);
        Command { key: self.keys[key].clone(), operation, options }
    }

    fn pending_request(&self, client: usize, key: usize, options: &Options, begun: Time) -> PendingRequest {
        let count = |quorum| self.count(quorum);
        let strict = options.sloppiness == Sloppiness::Strict;
        let (copies, reads, quorums) = (count(options.w), count(options.r), [options.w, options.r]);
        PendingRequest { client, key, write: None, copies, reads, quorums, strict, begun }
    }

    /// How many replicas a quorum is. Where N changes, a majority of any N reaches each write of a majority, and so does
    /// "all"; of a number no more is known than that it is a majority of the largest N, or may be none.
    fn count(&self, quorum: Quorum) -> usize {
        let most = self.config.max_replicas;
        let count = quorum.of(most).unwrap_or(most);
        match quorum {
            Quorum::Count(_) if self.config.changes_replicas() && count <= most / 2 => 1,
            _ if self.config.changes_replicas() => most / 2 + 1,
            _ => quorum.of(self.replicas).unwrap_or(self.replicas),
        }
    }

    fn draw_key(&mut self) -> usize {
        let unit = self.random.unit().powf(1.0 + self.config.skew);
        ((unit * self.keys.len() as f64) as usize).min(self.keys.len() - 1)
    }

    fn draw_options(&mut self) -> Options {
        let sloppiness = if self.random.chance(self.config.strict) { Sloppiness::Strict } else { Sloppiness::Sloppy };
        let timeout_ms = [500, 2_000, 2_000, 5_000][self.random.below(4) as usize];
        Options { r: self.draw_quorum(), w: self.draw_quorum(), sloppiness, timeout_ms, ..Options::default() }
    }

    fn draw_quorum(&mut self) -> Quorum {
        if !self.random.chance(self.config.other_quorums) {
            return Quorum::Majority;
        }
        match self.random.below(3) {
            0 => Quorum::All,
            _ => Quorum::Count(self.random.between(1, self.replicas as u64) as u8),
        }
    }

    fn write(&mut self, asked: &mut PendingRequest) -> Operation {
        let kind = if self.random.chance(self.config.deletes) { WriteKind::Delete } else { WriteKind::Put };
        let token = if self.random.chance(self.config.plain) { None } else { Some(self.draw_token(asked)) };
        let ttl_ms = if kind == WriteKind::Put { self.draw_ttl() } else { None };
        let content = self.begin(asked, kind, token.as_ref(), ttl_ms);
        let condition = self.draw_condition(token.as_ref());
        Operation::Write { content, seen: token.map(|token| token.context), condition }
    }

    /// Writes a write down, and makes its value if it is a put.
    fn begin(
        &mut self,
        asked: &mut PendingRequest,
        kind: WriteKind,
        token: Option<&Token>,
        ttl_ms: Option<u64>,
    ) -> Option<NewContent> {
        let write = Write {
            key: asked.key,
            kind,
            seen: token.map_or(Seen::Unknown, |token| Seen::Exactly(token.known.clone())),
            invoked: asked.begun,
            ended: Time::NEVER,
            status: WriteStatus::Pending,
            copies: asked.copies,
            reads: asked.reads,
            strict: asked.strict,
            expires: ttl_ms.map(|ttl_ms| self.earliest_expiry(asked.begun, ttl_ms)),
        };
        let id = self.oracle.begin(write);
        asked.write = Some(id);
        if let Some(token) = token {
            let (live, context) = (token.live.clone(), token.context.clone());
            self.causal.sent(asked.key, id, Superseded { live, context });
        }
        (kind == WriteKind::Put).then(|| self.content(id, ttl_ms))
    }

    /// Mostly the client's own last token; now and then somebody else's, or an older one. A client that
    /// has none has seen nothing.
    fn draw_token(&mut self, asked: &PendingRequest) -> Token {
        let shared: Vec<&Token> = self.shared.get(&asked.key).into_iter().flatten().collect();
        if !shared.is_empty() && self.random.chance(0.3) {
            return shared[self.random.below(shared.len() as u64) as usize].clone();
        }
        let own = self.tokens.get(&(asked.client, asked.key)).cloned();
        own.unwrap_or(Token { context: DotSet::EMPTY, live: DotSet::EMPTY, live_hash: 0, known: WriteSet::default() })
    }

    fn draw_condition(&mut self, token: Option<&Token>) -> Condition {
        if !self.random.chance(CONDITIONAL) {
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

    /// When some clock may say that it is over. The coordinator's may have been late by any amount.
    fn earliest_expiry(&self, begun: Time, ttl_ms: u64) -> Time {
        if self.config.faults.contains(&Fault::ClockJump) { begun } else { begun + Duration::from_millis(ttl_ms) }
    }

    fn content(&mut self, id: WriteId, ttl_ms: Option<u64>) -> NewContent {
        let filler = self.random.below(self.config.padding as u64 + 1) as usize;
        NewContent {
            value: value_of(id, filler),
            content_type: "application/octet-stream".into(),
            metadata: Vec::new(),
            ttl_ms,
        }
    }

    /// Takes an answer; returns the client that goes on, and every promise it breaks.
    pub(super) fn check_response(
        &mut self,
        request: u64,
        outcome: Outcome,
        now: Time,
        on_disks: OnDisks<'_>,
    ) -> (Option<usize>, Vec<Violation>) {
        if let Some(asked) = self.pages.complete(request) {
            return (Some(asked.client), self.check_page(&asked, outcome, now));
        }
        let Some(asked) = self.open.remove(&request) else { return (None, Vec::new()) };
        let sloppiness = if asked.strict { Sloppiness::Strict } else { Sloppiness::Sloppy };
        let mut broken = check_quorum(&outcome, asked.quorums, sloppiness);
        if self.config.is_fault_free() {
            broken.extend(check_available(&outcome));
        }
        match outcome {
            Outcome::Read(result) => broken.extend(self.check_read(&asked, &result, now)),
            Outcome::Written(result) => broken.extend(self.check_write(&asked, result, now, on_disks)),
            Outcome::Listed(_) | Outcome::Explained(..) => broken.push(Violation {
                property: Property::AccurateErrors,
                detail: "a command is answered with a page".into(),
            }),
            Outcome::PreconditionFailed { .. } => self.end(&asked, WriteStatus::NotWritten, now),
            Outcome::Failed(failure) if failure.nothing_written() => self.end(&asked, WriteStatus::NotWritten, now),
            Outcome::Failed(_) => self.end(&asked, WriteStatus::Indeterminate, now),
        }
        (Some(asked.client), broken)
    }

    /// The node of a request died: nobody will answer. Returns the client that goes on.
    pub(super) fn abandoned(&mut self, request: u64, now: Time) -> Option<usize> {
        if let Some(asked) = self.pages.complete(request) {
            return Some(asked.client);
        }
        let asked = self.open.remove(&request)?;
        self.end(&asked, WriteStatus::Indeterminate, now);
        Some(asked.client)
    }

    fn end(&mut self, asked: &PendingRequest, fate: WriteStatus, now: Time) {
        if let Some(write) = asked.write {
            self.oracle.end(write, fate, now);
        }
    }

    /// The values a read shows, as writes.
    pub(crate) fn observed_values(&mut self, key: usize, result: &ReadResult) -> (WriteSet, Vec<Violation>) {
        let values = result.state.versions.iter().map(|version| version.content.value.as_ref());
        let (writes, mut broken) = check_integrity(&self.oracle, key, values);
        for version in &result.state.versions {
            let Some(write) = write_of(&version.content.value) else { continue };
            if self.oracle.contains(write) {
                broken.extend(self.learn(key, write, version.dot));
            }
        }
        broken.extend(check_accurate_errors(&self.oracle, key, &writes));
        (writes, broken)
    }

    /// A node sends the state that these dots have made. Of a plain put that is never answered, that is the only account.
    pub(crate) fn replicated(&mut self, state: &Filled, dots: &DotSet) {
        for version in state.versions.iter().filter(|version| covers(dots, version.dot)) {
            let write = write_of(&version.content.value).filter(|write| self.oracle.contains(*write));
            if let Some(write) = write.filter(|write| self.oracle.past(*write).is_none()) {
                let sent = Replicated { live: state.live_dots(), context: state.context.clone() };
                self.causal.replicated(self.oracle.write(write).key, write, version.dot, sent);
            }
        }
    }

    /// A state of a key reaches a running node.
    pub(crate) fn delivered(&mut self, node: usize, key: &Key, state: &Filled) {
        if let Some(key) = self.keys.iter().position(|known| known == key) {
            self.causal.delivered(node, key, &state.context);
        }
    }

    /// A replica's answer reaches a coordinator, which may repair itself from it.
    pub(crate) fn read_response_delivered(&mut self, node: usize, state: &Filled) {
        let mut writes = state.versions.iter().filter_map(|version| write_of(&version.content.value));
        if let Some(write) = writes.find(|write| self.oracle.contains(*write)) {
            self.causal.delivered(node, self.oracle.write(write).key, &state.context);
        }
    }

    /// A node has found these dots in its log, of the keys of one partition.
    pub(super) fn recovered(&mut self, node: usize, dots: &DotSet, is_of_it: impl Fn(&Key) -> bool) {
        for (number, _) in self.keys.iter().enumerate().filter(|(_, key)| is_of_it(key)) {
            self.causal.stored(node, number, dots);
        }
    }

    /// A record has become durable at a node.
    pub(super) fn stored(&mut self, node: usize, record: &Record) {
        let Some((key, dots)) = written_by(record) else { return };
        if let Some(key) = self.keys.iter().position(|known| known == key) {
            self.causal.stored(node, key, &dots);
        }
    }

    /// A disk has lost clocks and keeps versions. `is_orphan` is asked about a dot of a key.
    pub(super) fn mark_orphans(&mut self, is_orphan: impl Fn(&Key, Dot) -> bool) {
        self.causal.mark_orphans(|key, dot| is_orphan(&self.keys[key], dot));
    }

    /// Judges in dots what is live at the end.
    pub(crate) fn check_dots(&self, key: usize, live: &WriteSet, context: &DotSet) -> Vec<Violation> {
        check_dots(&self.oracle, key, &self.causal.lineage(key), live, context)
    }

    fn learn(&mut self, key: usize, write: WriteId, dot: Dot) -> Option<Violation> {
        match self.causal.learn(key, write, dot) {
            Learned::AlreadyKnown => None,
            Learned::SecondDot => Some(Violation {
                property: Property::ForwardOnce,
                detail: format!("{write:?} of key {key} was minted twice, the second time as {dot:?}"),
            }),
            Learned::ClaimedBy(plain) => {
                plain.into_iter().for_each(|by| self.oracle.claim(by, write));
                None
            }
        }
    }

    fn check_read(&mut self, asked: &PendingRequest, result: &ReadResult, now: Time) -> Vec<Violation> {
        self.succeeded += 1;
        let (writes, mut broken) = self.observed_values(asked.key, result);
        let known = self.oracle.causal_past(&writes);
        let PendingRequest { key, reads, strict, begun, .. } = *asked;
        let shown = ObservedRead { key, writes, reads, strict, begun, ended: now };
        broken.extend(check_resurrected(&self.oracle, &shown));
        broken.extend(check_stale(&self.oracle, &shown));
        if self.config.is_fault_free() {
            broken.extend(check_siblings(&self.oracle, &shown));
        }
        let state = &result.state;
        let (context, live, live_hash) = (state.context.clone(), state.live_dots(), state.live_hash());
        self.remember(asked, Token { context, live, live_hash, known });
        broken
    }

    /// A page shows what is absent: it is judged as a read of each such key.
    fn check_page(&mut self, asked: &PageRequest, outcome: Outcome, now: Time) -> Vec<Violation> {
        let page = match outcome {
            Outcome::Listed(page) => page,
            other if self.config.is_fault_free() => return check_available(&other).into_iter().collect(),
            _ => return Vec::new(),
        };
        self.succeeded += 1;
        let reads = self.count(asked.options.r);
        check_listing(
            &self.oracle,
            &self.keys,
            &ObservedPage { query: &asked.query, page: &page, reads, begun: asked.begun, ended: now },
        )
    }

    fn check_write(
        &mut self,
        asked: &PendingRequest,
        result: WriteResult,
        now: Time,
        on_disks: OnDisks<'_>,
    ) -> Vec<Violation> {
        self.succeeded += 1;
        let Some(id) = asked.write else {
            return vec![Violation {
                property: Property::AccurateErrors,
                detail: "a read is answered \"written\"".into(),
            }];
        };
        let plain = self.oracle.past(id).is_none();
        self.oracle.end(id, WriteStatus::Acknowledged, now);
        let dot = result.live.dots().next();
        let broken = dot.and_then(|dot| self.learn(asked.key, id, dot));
        if plain {
            self.record_claims(asked.key, id, &result.context, on_disks);
        }
        let known = self.oracle.causal_past(&[id].into_iter().collect());
        let live_hash = dunlin_core::causal::live_hash(result.live.dots());
        self.remember(asked, Token { context: result.context, live: result.live, live_hash, known });
        broken.into_iter().collect()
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

    /// All tokens are void: they are sealed with another secret now.
    pub(crate) fn forget_tokens(&mut self) {
        self.tokens.clear();
        self.shared.clear();
    }

    fn remember(&mut self, asked: &PendingRequest, token: Token) {
        let shared = self.shared.entry(asked.key).or_default();
        shared.push_back(token.clone());
        if shared.len() > SHARED_TOKENS {
            shared.pop_front();
        }
        self.tokens.insert((asked.client, asked.key), token);
    }
}

/// The key of a record, and the dots whose effect it is or whose values it holds.
fn written_by(record: &Record) -> Option<(&Key, DotSet)> {
    let (key, dots, versions) = match &record.body {
        Body::Object { key, object, dots, .. } => (key, dots, object.versions.as_slice()),
        Body::Hint(hint) => (&hint.key, &hint.dots, hint.state.versions.as_slice()),
        _ => return None,
    };
    Some((key, dots.dots().chain(versions.iter().map(|version| version.dot)).collect()))
}

/// Keys are spread by a salt, so that few keys still fall into all partitions over the seeds.
fn key_named(number: usize, salt: u64) -> Key {
    Key::new(format!("key-{number}-{salt:016x}")).expect("between 1 and 1,024 bytes")
}
