//! The clients that operate on registers and sets and record their histories.

use super::counts::RegisterReport;
use super::dot_checker;
use super::register::{Kind, Quorum, Read, Register, Supersedes, Write, WriteStatus};
use super::set::{self, Set};
use super::task::{Action, Context, Task};
use super::value::{value_of, write_of};
use super::value_checker::{Disks, check};
use super::view::{ENVELOPE, ReadError, View};
use crate::live::workload::history::History;
use crate::live::workload::outcome::{FailureClass, Observed, Outcome};
use crate::live::workload::stats::Latency;
use crate::live::workload::tracker::{Attempt, NodeTracker};
use dunlin_api::header;
use dunlin_client::{Client, ClientError, Request, Response};
use dunlin_model::base::{Key, Random};
use dunlin_model::causal::{Token, TokenSecret};
use dunlin_sim::WriteId;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Number of registers in use at a time. It is small so that clients often conflict.
const ACTIVE_REGISTERS: u64 = 45;

/// Requests before switching to new registers. This bounds the cost of checking, which is quadratic in a history's
/// length.
const REQUESTS_PER_GENERATION: u64 = ACTIVE_REGISTERS * 500;

/// Fraction of operations that add to a set: about the same as for deletes.
const FRACTION_OF_ADDITIONS: f64 = 0.15;

/// Two sets are active at a time: one uses strict quorums and the other sloppy quorums.
const QUORUMS: [Quorum; 2] = [Quorum::Strict, Quorum::Sloppy];

/// Additions attempted before switching to new sets. This bounds the value size, since each write contains all
/// elements.
const ADDITIONS_PER_GENERATION: usize = 600;

/// Client-side timeout, longer than [`ALL_TIMEOUT`].
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Request timeout of the final reads from all replicas.
const ALL_TIMEOUT: &str = "10s";

/// Pause after a failed request and while no node is up.
const PAUSE: Duration = Duration::from_millis(20);

/// Default maximum number of padding bytes in a value.
const MAX_PADDING: u64 = 500;

/// Attempts per final read, so that one slow replica response does not fail the run.
const MAX_ATTEMPTS: u32 = 3;

/// Number of violations that are reported in detail.
const MAX_REPORTED: usize = 20;

/// The registers and sets of a run, with their histories.
#[derive(Debug)]
pub(crate) struct Registers {
    client: Client,
    tracker: Arc<NodeTracker>,
    history: Arc<History>,
    /// The prefix of all keys.
    prefix: String,
    /// The secret for decoding context tokens, if the harness has access to it.
    secret: Option<TokenSecret>,
    max_padding: u64,
    interval: Option<Duration>,
    halted: AtomicBool,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    random: Random,
    /// Logical clock, incremented for each request and response.
    now: u64,
    drawn: u64,
    registers: Vec<Register>,
    additions_drawn: usize,
    sets: Vec<Set>,
    /// Latencies of the successful reads during the load.
    gets: Vec<Latency>,
    report: RegisterReport,
    /// Violations detected from a single response, without the checkers.
    violations: Vec<String>,
}

/// The result and latency of a request.
#[derive(Debug)]
struct Sent {
    result: Result<Response, ClientError>,
    latency_us: u32,
}

impl Registers {
    /// Creates the workload. No key under `prefix` may be a register or set of an earlier run.
    pub(crate) fn new(
        client: Client,
        tracker: Arc<NodeTracker>,
        history: Arc<History>,
        prefix: String,
        random: Random,
    ) -> Registers {
        let inner = Inner {
            random,
            now: 0,
            drawn: 0,
            registers: Vec::new(),
            additions_drawn: 0,
            sets: Vec::new(),
            gets: Vec::new(),
            report: RegisterReport::default(),
            violations: Vec::new(),
        };
        let client = client.with_timeout(RESPONSE_TIMEOUT);
        let inner = Mutex::new(inner);
        let halted = AtomicBool::new(false);
        Registers {
            client,
            tracker,
            history,
            prefix,
            secret: None,
            max_padding: MAX_PADDING,
            interval: None,
            halted,
            inner,
        }
    }

    /// Enables decoding of context tokens, which the dot checker needs.
    pub(crate) fn with_token_secret(self, secret: TokenSecret) -> Registers {
        Registers { secret: Some(secret), ..self }
    }

    /// Sets the maximum number of padding bytes in a value.
    pub(crate) fn with_max_padding(self, max_padding: u64) -> Registers {
        Registers { max_padding, ..self }
    }

    /// Makes each client pause for `interval` before each operation.
    pub(crate) fn with_interval(self, interval: Duration) -> Registers {
        Registers { interval: Some(interval), ..self }
    }

    /// Returns the number of acknowledged puts so far.
    pub(crate) fn puts(&self) -> u64 {
        self.inner().report.puts
    }

    /// Sends one write without a context. The error is the result of a write that was not acknowledged.
    pub(crate) async fn write_plain(&self, register: usize, kind: Kind) -> Result<(), Observed> {
        let attempt = self.tracker.choose(&mut self.inner().random).ok_or(Observed::Unreachable)?;
        self.write(register, attempt, Quorum::Strict, kind, None).await.map(drop)
    }

    /// Starts clients that run until [`Registers::halt`] is called.
    pub(crate) fn start(self: &Arc<Self>, clients: usize) -> JoinSet<()> {
        self.halted.store(false, Ordering::Relaxed);
        let mut running = JoinSet::new();
        for _ in 0..clients {
            let registers = Arc::clone(self);
            running.spawn(async move { registers.run_client().await });
        }
        running
    }

    /// Makes the clients stop after their current request.
    pub(crate) fn halt(&self) {
        self.halted.store(true, Ordering::Relaxed);
    }

    async fn run_client(&self) {
        let mut contexts = BTreeMap::new();
        while !self.halted.load(Ordering::Relaxed) {
            if let Some(interval) = self.interval {
                sleep(interval).await;
            }
            if self.inner().random.chance(FRACTION_OF_ADDITIONS) {
                if self.add().await.is_none() {
                    sleep(PAUSE).await;
                }
                continue;
            }
            let Some(task) = self.draw(&mut contexts) else {
                sleep(PAUSE).await;
                continue;
            };
            let register = task.register;
            match self.execute(task).await {
                Some(context) => drop(contexts.insert(register, context)),
                None => sleep(PAUSE).await,
            }
        }
    }

    /// Draws the next request for a client that holds `contexts`. Returns `None` if no node is up.
    fn draw(&self, contexts: &mut BTreeMap<usize, Context>) -> Option<Task> {
        let inner = &mut *self.inner();
        let attempt = self.tracker.choose(&mut inner.random)?;
        let first = inner.drawn / REQUESTS_PER_GENERATION * ACTIVE_REGISTERS;
        inner.drawn += 1;
        let register = (first + inner.random.below(ACTIVE_REGISTERS)) as usize;
        // Drop the contexts of registers that are no longer in use.
        *contexts = contexts.split_off(&(first as usize));
        let context = contexts.remove(&register);
        Some(Task::draw(&mut inner.random, attempt, register, context))
    }

    /// Sends the request and returns the context from the response, or `None` if the request failed.
    async fn execute(&self, task: Task) -> Option<Context> {
        let Task { attempt, register, quorum, action } = task;
        match action {
            Action::Read => self.read_timed(register, attempt, quorum).await,
            Action::Write(kind, context) => self.write(register, attempt, quorum, kind, context).await.ok(),
        }
    }

    async fn write(
        &self,
        register: usize,
        attempt: Attempt,
        quorum: Quorum,
        kind: Kind,
        context: Option<Context>,
    ) -> Result<Context, Observed> {
        let over = context.as_ref().map_or(Supersedes::Anything, |context| Supersedes::Exactly(context.shown.clone()));
        let (id, padding) = self.begin(register, kind, over, quorum);
        let key = self.key(register);
        let mut request = match kind {
            Kind::Put => Request::put(&key, value_of(register, id, padding)),
            Kind::Delete => Request::delete(&key),
        };
        if let Some(context) = &context {
            request = request.context(&context.token);
        }
        let name = format!("{kind:?} {id:?} of register {register}, {quorum:?}");
        let result = self.send(&name, with_quorum(request, "w", quorum), attempt.node).await.result;
        let outcome = self.tracker.finish_write(attempt, &result);
        self.end(register, id, outcome, &result);
        self.inner().count(quorum, outcome, self.tracker.since_fault_ms(attempt));
        let returned = result.as_ref().ok().filter(|_| outcome == Outcome::Acknowledged).and_then(Response::context);
        let sent = context.and_then(|context| self.open(register, &context.token));
        let opened = returned.and_then(|token| self.open(register, token));
        self.inner().register(register).lineage.written(id, sent, opened);
        Ok(Context { token: returned.ok_or(Observed::of(&result))?.to_owned(), shown: vec![id] })
    }

    /// Decodes a register's context token. Returns `None` without the secret, and records a violation if the token is
    /// invalid.
    fn open(&self, register: usize, token: &str) -> Option<Token> {
        let key = Key::new(self.key(register)).expect("register keys are short and not empty");
        let opened = Token::verify(std::slice::from_ref(self.secret.as_ref()?), &key, token);
        opened
            .map_err(|why| self.inner().violations.push(format!("register {register}: invalid token {token}: {why}")))
            .ok()
    }

    /// Sends a request and logs it and its response in the history file.
    async fn send(&self, name: &str, request: Request, node: usize) -> Sent {
        self.history.log_request(self.tracker.now_ms(), name, node);
        let begun = Instant::now();
        let result = self.client.send(request.at(node)).await;
        let latency_us = begun.elapsed().as_micros() as u32;
        self.history.log_response(self.tracker.now_ms(), name, node, Observed::of(&result));
        Sent { result, latency_us }
    }

    /// Counts the result of a read during the load.
    fn count_read(&self, attempt: Attempt, quorum: Quorum, result: &Result<Response, ClientError>) {
        let outcome = self.tracker.finish_read(attempt, result);
        self.inner().count(quorum, outcome, self.tracker.since_fault_ms(attempt));
    }

    fn begin(&self, register: usize, kind: Kind, over: Supersedes, quorum: Quorum) -> (WriteId, usize) {
        let inner = &mut *self.inner();
        let began = inner.tick();
        let writes = &mut inner.register(register).writes;
        let id = WriteId(writes.len() as u32);
        writes.push(Write { kind, supersedes: over, quorum, began, status: WriteStatus::Unknown });
        (id, inner.random.below(self.max_padding) as usize)
    }

    fn end(&self, register: usize, id: WriteId, outcome: Outcome, result: &Result<Response, ClientError>) {
        let inner = &mut *self.inner();
        let now = inner.tick();
        let write = &mut inner.register(register).writes[id.0 as usize];
        let kind = write.kind;
        write.status = WriteStatus::of(outcome, now);
        *match (write.status, kind) {
            (WriteStatus::Acknowledged(_), Kind::Put) => &mut inner.report.puts,
            (WriteStatus::Acknowledged(_), Kind::Delete) => &mut inner.report.deletes,
            (WriteStatus::NotWritten, _) => &mut inner.report.refused,
            (WriteStatus::Unknown, _) => &mut inner.report.in_doubt,
        } += 1;
        if let (Outcome::Failed(FailureClass::Rejected, _), Ok(response)) = (outcome, result) {
            let body = String::from_utf8_lossy(&response.body);
            inner.violations.push(format!(
                "register {register}: {kind:?} {id:?} got the unexpected response {}: {body}",
                response.status
            ));
        }
    }

    /// Reads a register during the load and records the latency.
    async fn read_timed(&self, register: usize, attempt: Attempt, quorum: Quorum) -> Option<Context> {
        let (began, Sent { result, latency_us }) = self.get(register, attempt.node, quorum).await;
        let read = self.record_read(register, attempt.node, quorum, began, &result);
        self.count_read(attempt, quorum, &result);
        if read.is_ok() {
            self.inner().gets.push(Latency { latency_us, node: attempt.node });
        }
        read.ok()
    }

    /// Calls a function with the latencies of the successful reads during the load.
    pub(crate) fn with_gets<T>(&self, inspect: impl FnOnce(&[Latency]) -> T) -> T {
        inspect(&self.inner().gets)
    }

    /// Reads a register and adds the result to its history.
    async fn read(&self, register: usize, node: usize, quorum: Quorum) -> Result<Context, String> {
        let (began, sent) = self.get(register, node, quorum).await;
        self.record_read(register, node, quorum, began, &sent.result)
    }

    async fn get(&self, register: usize, node: usize, quorum: Quorum) -> (u64, Sent) {
        let began = self.inner().tick();
        let name = format!("Get {began} of register {register}, {quorum:?}");
        let request = with_quorum(Request::get(&self.key(register)), "r", quorum);
        // Test both response formats: the envelope includes dots, but most clients use the plain format.
        if !(self.secret.is_some() && self.inner().random.chance(0.5)) {
            let sent = self.send(&name, request.clone(), node).await;
            // The plain format shows only the newest of racing plain writes, but the checkers need all values.
            if !sent.result.as_ref().is_ok_and(|response| response.header(header::SIBLINGS).is_some()) {
                return (began, sent);
            }
        }
        let request = request.header("accept".parse().expect("the header name is valid"), ENVELOPE);
        (began, self.send(&name, request, node).await)
    }

    /// Adds a read that was sent at the logical time `began` to the register's history.
    fn record_read(
        &self,
        register: usize,
        node: usize,
        quorum: Quorum,
        began: u64,
        result: &Result<Response, ClientError>,
    ) -> Result<Context, String> {
        let inner = &mut *self.inner();
        let ended = inner.tick();
        let view = View::of(result).map_err(|error| inner.record_read_error(&format!("register {register}"), error))?;
        let sent = inner.register(register).writes.len();
        let write = |value: &[u8]| match write_of(register, value)? {
            WriteId(write) if write as usize >= sent => Err("the value of a write that was never sent".to_owned()),
            write => Ok(write),
        };
        let shown: Result<Vec<WriteId>, String> = view.values.iter().map(|(value, _)| write(value)).collect();
        let shown = shown.inspect_err(|wrong| {
            let name = self.tracker.name(node);
            inner.violations.push(format!("register {register} through {name}: {wrong}"));
        })?;
        if quorum != Quorum::All {
            inner.report.reads += 1;
        }
        inner.report.max_siblings = inner.report.max_siblings.max(shown.len());
        inner.register(register).reads.push(Read { quorum, began, ended, shown: shown.clone() });
        for (id, dot) in shown.iter().zip(view.values).filter_map(|(id, (_, dot))| Some((*id, dot?))) {
            inner.register(register).lineage.shown(id, dot);
        }
        Ok(Context { token: view.token, shown })
    }

    /// Reads every register and set through every node from all replicas. Call it after convergence.
    pub(crate) async fn read_back(self: &Arc<Self>, clients: usize) {
        let next = Arc::new(AtomicUsize::new(0));
        let count = self.inner().registers.len();
        let mut running = JoinSet::new();
        for _ in 0..clients {
            let registers = Arc::clone(self);
            let next = Arc::clone(&next);
            running.spawn(async move {
                // Read through the nodes sequentially, so that the checker can require equal results.
                while let Some(register) = Some(next.fetch_add(1, Ordering::Relaxed)).filter(|next| *next < count) {
                    for node in 0..registers.tracker.count() {
                        registers.read_all(register, node).await;
                    }
                }
            });
        }
        running.join_all().await;
        self.read_sets_back().await;
    }

    async fn read_all(&self, register: usize, node: usize) {
        if let Err(why) = with_retries(|| self.read(register, node, Quorum::All)).await {
            let name = self.tracker.name(node);
            self.inner().violations.push(format!("register {register} through {name} cannot be read: {why}"));
        }
    }

    /// Runs both checkers and returns the counts and the violations. The history of each failing register is written to
    /// `<histories>.<register number>`.
    pub(crate) fn check(&self, disks: Disks, histories: &Path) -> (RegisterReport, Vec<String>) {
        let inner = &mut *self.inner();
        let mut wrong = std::mem::take(&mut inner.violations);
        for (number, register) in inner.registers.iter().enumerate() {
            let mut broken: Vec<String> = check(register, disks).iter().map(ToString::to_string).collect();
            broken.extend(dot_checker::check(register).iter().map(ToString::to_string));
            if !broken.is_empty() {
                // The file is only for debugging, so a write error does not affect the verdict.
                let _ = std::fs::write(histories.with_extension(number.to_string()), format!("{register:#?}\n"));
            }
            wrong.extend(broken.into_iter().map(|broken| format!("{}register/{number}: {broken}", self.prefix)));
        }
        let has_value = |register: &&Register| register.reads.last().is_some_and(|read| !read.shown.is_empty());
        let live_keys = inner.registers.iter().filter(has_value).count() as u64;
        let dots = inner.registers.iter().map(|register| register.lineage.dots.len()).sum();
        if self.secret.is_some() && live_keys > 0 && dots == 0 {
            wrong.push("no response contained a dot, so the dot checker checked nothing".into());
        }
        let live_keys = live_keys + inner.sets.iter().filter(|set| set.has_value).count() as u64;
        let report = RegisterReport {
            registers: inner.registers.len(),
            live_keys,
            dots,
            wrong: wrong.len(),
            ..inner.report.clone()
        };
        let omitted = wrong.len().saturating_sub(MAX_REPORTED);
        wrong.truncate(MAX_REPORTED);
        if omitted > 0 {
            wrong.push(format!("and {omitted} more register violations"));
        }
        (report, wrong)
    }

    /// Adds an element to a set by read-modify-write. Returns `None` if a request fails or no node is up.
    async fn add(&self) -> Option<()> {
        let (attempt, number, quorum) = self.draw_set()?;
        let read = self.get_set(number, attempt.node, quorum).await;
        self.count_read(attempt, quorum, &read.result);
        let (mut elements, token) = self.take_set(number, &read).ok()?;
        let element = {
            let additions = &mut self.inner().sets[number].additions;
            additions.push(WriteStatus::Unknown);
            additions.len() - 1
        };
        elements.insert(element);
        // Choose a node again, because the first one may have been killed since the read.
        let attempt = self.tracker.choose(&mut self.inner().random).unwrap_or(attempt);
        let request = Request::put(&self.set_key(number), set::value_of(number, &elements)).context(&token);
        let name = format!("Add {element} to set {number}, {quorum:?}");
        let result = self.send(&name, with_quorum(request, "w", quorum), attempt.node).await.result;
        let outcome = self.tracker.finish_write(attempt, &result);
        let inner = &mut *self.inner();
        inner.sets[number].additions[element] = WriteStatus::of(outcome, inner.tick());
        inner.count(quorum, outcome, self.tracker.since_fault_ms(attempt));
        if outcome == Outcome::Acknowledged {
            inner.report.additions += 1;
        }
        if let Outcome::Failed(FailureClass::Rejected, _) = outcome {
            inner.violations.push(format!("{name}: unexpected response {:?}", Observed::of(&result)));
        }
        (outcome == Outcome::Acknowledged).then_some(())
    }

    fn draw_set(&self) -> Option<(Attempt, usize, Quorum)> {
        let inner = &mut *self.inner();
        let attempt = self.tracker.choose(&mut inner.random)?;
        let first = inner.additions_drawn / ADDITIONS_PER_GENERATION * QUORUMS.len();
        inner.additions_drawn += 1;
        inner.sets.resize_with(first + QUORUMS.len(), Set::default);
        let which = inner.random.below(QUORUMS.len() as u64) as usize;
        Some((attempt, first + which, QUORUMS[which]))
    }

    async fn get_set(&self, number: usize, node: usize, quorum: Quorum) -> Sent {
        let name = format!("Get {} of set {number}, {quorum:?}", self.inner().tick());
        self.send(&name, with_quorum(Request::get(&self.set_key(number)), "r", quorum), node).await
    }

    /// Returns the union of the elements of all siblings in a read response, and the context token that covers them.
    fn take_set(&self, number: usize, sent: &Sent) -> Result<(BTreeSet<usize>, String), String> {
        let read = View::of(&sent.result).and_then(|View { values, token }| {
            let elements = set::merged(number, values.iter().map(|(value, _)| value)).map_err(ReadError::Invalid)?;
            Ok((elements, token))
        });
        read.map_err(|error| self.inner().record_read_error(&format!("set {number}"), error))
    }

    /// Reads every set through every node from all replicas and checks it. Call it after convergence.
    async fn read_sets_back(&self) {
        let sets = self.inner().sets.len();
        for (number, node) in (0..sets).flat_map(|number| (0..self.tracker.count()).map(move |node| (number, node))) {
            let read =
                with_retries(|| async { self.take_set(number, &self.get_set(number, node, Quorum::All).await) }).await;
            let inner = &mut *self.inner();
            let set = &mut inner.sets[number];
            set.has_value = read.as_ref().is_ok_and(|(elements, _)| !elements.is_empty());
            let wrong = read.map_or_else(|why| vec![format!("cannot be read: {why}")], |(read, _)| set.check(&read));
            let name = self.tracker.name(node);
            inner.violations.extend(wrong.iter().map(|wrong| format!("set {number} through {name}: {wrong}")));
        }
    }

    fn set_key(&self, number: usize) -> Vec<u8> {
        format!("{}set/{number}", self.prefix).into_bytes()
    }

    /// Returns the keys of all registers and sets used so far.
    pub(crate) fn keys(&self) -> Vec<Vec<u8>> {
        let inner = self.inner();
        let registers = (0..inner.registers.len()).map(|register| self.key(register));
        registers.chain((0..inner.sets.len()).map(|set| self.set_key(set))).collect()
    }

    fn key(&self, register: usize) -> Vec<u8> {
        format!("{}register/{register}", self.prefix).into_bytes()
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no code panics while holding this lock")
    }
}

impl Inner {
    /// Counts the outcome of a sloppy request to a running node. Strict requests are only in the tracker's tally,
    /// because they must fail whenever a fault affects a majority of the key's primaries.
    fn count(&mut self, quorum: Quorum, outcome: Outcome, since_fault_ms: u64) {
        if quorum != Quorum::Sloppy || matches!(outcome, Outcome::Failed(class, _) if class.is_excused()) {
            return;
        }
        self.report.sloppy += 1;
        if outcome != Outcome::Acknowledged {
            self.report.failed += 1;
            self.report.window_ms = self.report.window_ms.max(since_fault_ms);
        }
    }

    /// Counts a failed read of `key`, records a violation if the response was invalid, and returns the error message.
    fn record_read_error(&mut self, key: &str, error: ReadError) -> String {
        self.report.unread += 1;
        match error {
            ReadError::Failed(why) => why,
            ReadError::Invalid(why) => {
                self.violations.push(format!("{key}: {why}"));
                why
            }
        }
    }

    fn tick(&mut self) -> u64 {
        self.now += 1;
        self.now
    }

    fn register(&mut self, number: usize) -> &mut Register {
        if self.registers.len() <= number {
            self.registers.resize_with(number + 1, Register::default);
        }
        &mut self.registers[number]
    }
}

/// Adds the query parameters for `quorum`. `count` is `r` or `w`, which is set explicitly because the cluster's default
/// may be lower.
fn with_quorum(request: Request, count: &str, quorum: Quorum) -> Request {
    match quorum {
        Quorum::Sloppy => request.query("sloppy", "true"),
        Quorum::Strict => request.query("sloppy", "false").query(count, "quorum"),
        Quorum::All => request.query("sloppy", "false").query(count, "all").query("timeout", ALL_TIMEOUT),
    }
}

/// Calls `read` up to [`MAX_ATTEMPTS`] times. Returns the first success or the last error.
async fn with_retries<T, F: Future<Output = Result<T, String>>>(read: impl Fn() -> F) -> Result<T, String> {
    for _ in 1..MAX_ATTEMPTS {
        match read().await {
            Ok(found) => return Ok(found),
            Err(_) => sleep(PAUSE).await,
        }
    }
    read().await
}
