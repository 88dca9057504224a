//! Key listings. The coordinator requests the next keys from R complete replicas of every partition and merges the
//! pages. See docs/internals/listing.md.

use super::listing_trace::ListingTrace;
use crate::control::ReadQuorum;
use crate::control::View;
use crate::node::context::{Awaited, Context, Effect, NodeLimit, Permit};
use crate::node::local::ReadablePartitions;
use crate::replication::{
    Assignment, CallResult, Failure, ListCommand, ListMessage, ListingTally, MAX_PAGE_KEYS, Message, Options, Outcome,
    ReadRepair, Sloppiness, Uncovered,
};
use dunlin_model::base::{NodeId, Nodes, Now, Random, Time};
use dunlin_model::register::state_of;
use dunlin_model::ring::PartitionId;
use dunlin_store::{CopyRequest, KeyCopy, KeyPage, KeyQuery};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of listings that a node coordinates at once. Each may buffer a thousand 1 KiB keys per queried node.
/// Further listings fail as overloaded.
const MAX_OPEN_LISTINGS: usize = 64;

/// Maximum number of pages that the local store builds at once, for this node and its peers. Further requests are
/// refused.
const MAX_LOCAL_PAGES: usize = 256;

/// Another replica is queried if a node has not responded within the listing's timeout divided by this number.
const HEDGE_DIVISOR: u32 = 10;

/// A node reads the records of its expected share of a page, of half as many again, and of this many more keys.
const SPARE_COPIES: usize = 8;

/// The listings that one shard coordinates or serves. Any shard can list any partition.
#[derive(Debug)]
pub(crate) struct Listings {
    open: BTreeMap<u64, Listing>,
    requests: BTreeMap<u64, PageRequest>,
    local_pages: BTreeMap<u64, LocalPage>,
    timers: BTreeSet<(Time, ListingTimer)>,
    open_limit: NodeLimit,
    page_limit: NodeLimit,
    /// Ids advance by the number of shards, so that responses are routed to this shard.
    last_id: u64,
    shards: u64,
}

#[derive(Debug)]
struct Listing {
    /// The driver's id for the client request.
    request: u64,
    query: KeyQuery,
    /// The number of partitions in which the keys can be.
    partitions: usize,
    /// The layout version that reads used when the listing began.
    layout: u64,
    deadline: Time,
    hedge_delay: Duration,
    tally: ListingTally,
    own_page: OwnPage,
    trace: ListingTrace,
    _permit: Permit,
}

/// The first page of the local store, which also stands for the peers that are unchanged (fingerprint rule).
#[derive(Debug)]
enum OwnPage {
    NotRequested,
    /// The id of its request, and the requests of the unchanged peers so far.
    Awaited(u64, Vec<PageRequest>),
    /// Its entry hashes.
    Listed(Vec<u64>),
    /// It is late or incomplete, so the peers must send their own.
    Unusable,
}

/// A request for one page that this node has sent as the coordinator.
#[derive(Debug)]
struct PageRequest {
    listing: u64,
    node: NodeId,
    partitions: Vec<PartitionId>,
    hedge_at: Time,
    /// The time of its timer. Until `hedge_at`, only a peer that has failed is replaced.
    check_at: Time,
}

/// A page that the local store is building.
#[derive(Debug)]
struct LocalPage {
    _permit: Permit,
    requester: Requester,
    partitions: Vec<PartitionId>,
    refused: Vec<PartitionId>,
}

/// The coordinator that requested a page, which may be this node, and its request id.
#[derive(Debug, Clone, Copy)]
enum Requester {
    Local { request: u64 },
    Peer { node: NodeId, request: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ListingTimer {
    /// The listing with this id has timed out.
    Deadline(u64),
    /// The page request with this id may be late.
    Hedge(u64),
}

/// The node state that listings borrow while they handle an input.
pub(crate) struct ListingContext<'a> {
    pub(crate) now: Now,
    pub(crate) view: &'a View,
    pub(crate) readable: &'a ReadablePartitions,
    pub(crate) shard: &'a mut Context,
    pub(crate) effects: &'a mut Vec<Effect>,
}

impl ListingContext<'_> {
    fn is_readable(&self, partition: PartitionId) -> bool {
        self.view.owners(partition).is_primary() && self.readable.contains(partition)
    }

    /// Orders the nodes that are up by preference.
    fn rank(&self, node: NodeId) -> Option<u64> {
        if !self.view.is_up(node) {
            return None;
        }
        let is_late = node != self.view.me && self.shard.peers.waited(node, Awaited::Page, self.now.time).is_some();
        Some(if is_late { u64::MAX } else { self.view.distance(node) })
    }

    /// Runs `action` with the shard's context at the current time.
    fn with_shard<T>(&mut self, action: impl FnOnce(&mut Context) -> T) -> T {
        self.shard.enter(self.now, self.effects);
        let result = action(self.shard);
        self.shard.exit(self.effects);
        result
    }

    fn send(&mut self, to: NodeId, message: ListMessage) {
        self.effects.push(Effect::Send { to: Nodes::from_slice(&[to]), message: Message::List(message) });
    }

    fn respond(&mut self, request: u64, outcome: Outcome, trace: ListingTrace) {
        self.effects.push(Effect::Respond { request, outcome: trace.finish(outcome, self.view.me, self.now.time) });
    }

    fn fail(&mut self, request: u64, failure: Failure) {
        self.effects.push(Effect::Respond { request, outcome: Outcome::Failed(failure) });
    }
}

/// Returns the quorums for all partitions, or for `only` one. They have the members that the quorum of a read has.
fn tally_for(view: &View, only: Option<PartitionId>, options: &Options) -> Result<ListingTally, Failure> {
    let single = only.map(|partition| [Arc::from([partition])]);
    let replica_sets = match &single {
        Some(single) => single.as_slice(),
        None => view.replica_sets(),
    };
    let zone = view.zone();
    let mut tally = ListingTally::default();
    for partitions in replica_sets {
        let Some(&partition) = partitions.first() else { continue };
        let owners = view.owners(partition);
        let ReadQuorum { members: mut primaries, required, minimum } = owners.read_quorum(options, zone)?;
        let mut fallbacks = Nodes::new();
        if only.is_some() && options.sloppiness.of(options.r) == Sloppiness::Sloppy {
            fallbacks.extend_from_slice(owners.layout().fallbacks(partition));
        }
        primaries.retain(|node| !owners.fenced().contains(node));
        if let ReadRepair::SingleReplica(replica) = options.read_repair {
            primaries.retain(|node| *node == replica);
        }
        let up = primaries.iter().chain(&fallbacks).filter(|node| view.is_up(**node)).count();
        let required = up.clamp(minimum, required);
        if !view.trusts_own_copy(required, options) {
            primaries.retain(|node| *node != view.me);
            fallbacks.retain(|node| *node != view.me);
        }
        tally.require(Arc::clone(partitions), required, &primaries, &fallbacks);
    }
    Ok(tally)
}

/// Gives the copies the form in which a read returns them, and removes those that only a read can decide on.
fn prepare_copies(cx: &ListingContext<'_>, copies: &mut Vec<KeyCopy>) {
    let layout = cx.view.layouts.newest();
    let wall = cx.view.time.correct(cx.now).wall;
    copies.retain_mut(|KeyCopy { key, state, .. }| {
        if layout.is_misplaced(key) {
            return false;
        }
        if !layout.is_strong(key.as_bytes()) {
            return true;
        }
        // See the adoption rule and the strong-expiry rule.
        let is_usable =
            matches!(&*state.versions, [only] if !only.content.is_counter() && !only.content.has_expired(wall));
        *state = state_of(state.versions.pop());
        is_usable
    });
}

impl Listing {
    /// Returns the query for one node. Only the nearest replica of a partition reads records.
    fn query_for(&self, assignment: &Assignment) -> KeyQuery {
        let mut query = KeyQuery { copies: None, ..self.query.clone() };
        if assignment.is_nearest
            && let Some(copies) = self.query.copies
        {
            let share = query.limit * assignment.partitions.len() / self.partitions;
            query.copies = Some(CopyRequest { limit: share + share / 2 + SPARE_COPIES, ..copies });
        }
        query
    }

    /// Handles a peer whose replicas equal the local ones.
    fn on_unchanged(&mut self, sent: PageRequest) {
        match &mut self.own_page {
            OwnPage::Awaited(_, unchanged) => unchanged.push(sent),
            OwnPage::Listed(hashes) => {
                let page = KeyPage { entry_hashes: hashes.clone(), ..KeyPage::default() };
                self.tally.add_response(sent.node, &sent.partitions, page);
            }
            OwnPage::NotRequested | OwnPage::Unusable => self.tally.mark_idle(sent.node, &sent.partitions),
        }
    }

    /// Stops waiting for the local page, if `request` is the request for it. `page` is `None` if it is unusable.
    fn resolve_own_page(&mut self, request: u64, page: Option<&KeyPage>) {
        if let OwnPage::Awaited(id, unchanged) = &mut self.own_page
            && *id == request
        {
            let unchanged = std::mem::take(unchanged);
            self.own_page = page.map_or(OwnPage::Unusable, |page| OwnPage::Listed(page.entry_hashes.clone()));
            for sent in unchanged {
                self.on_unchanged(sent);
            }
        }
    }
}

impl Listings {
    /// Creates the listings of each shard of a node.
    pub(crate) fn for_shards(shards: usize, random: &mut Random) -> Vec<Self> {
        let shards = shards as u64;
        let open_limit = NodeLimit::new(MAX_OPEN_LISTINGS);
        let page_limit = NodeLimit::new(MAX_LOCAL_PAGES);
        // Start at a random id, so that a late response to a previous process matches no request of this one.
        let first_id = (random.u64() >> 16) * shards;
        let of_shard = |shard| Self {
            open: BTreeMap::new(),
            requests: BTreeMap::new(),
            local_pages: BTreeMap::new(),
            timers: BTreeSet::new(),
            open_limit: open_limit.clone(),
            page_limit: page_limit.clone(),
            last_id: first_id + shard,
            shards,
        };
        (0..shards).map(of_shard).collect()
    }

    pub(crate) fn deadline(&self) -> Time {
        self.timers.first().map_or(Time::NEVER, |(at, _)| *at)
    }

    /// Starts coordinating a client's request for a page of keys.
    pub(crate) fn start(&mut self, cx: &mut ListingContext<'_>, request: u64, command: ListCommand) {
        let ListCommand { mut query, options } = command;
        let layout = cx.view.layout();
        let only = cx.view.layouts.partition_of_prefix(&query.shared_prefix());
        let only = only.or_else(|| query.internal_partition(layout.partitioning));
        let tally = match tally_for(cx.view, only, &options) {
            Ok(tally) => tally,
            Err(failure) => return cx.fail(request, failure),
        };
        let Some(permit) = self.open_limit.try_acquire(query.tenant, 1) else {
            return cx.fail(request, Failure::Overloaded);
        };
        query.limit = query.limit.clamp(1, MAX_PAGE_KEYS);
        query.copies = query.copies.map(|copies| CopyRequest { partition: only, ..copies });
        // A read would query all replicas, or would refuse to evaluate expiry.
        if options.read_repair != ReadRepair::Background || cx.view.time.is_measuring {
            query.copies = None;
        }
        let timeout = Duration::from_millis(options.timeout_ms);
        let listing = Listing {
            request,
            query,
            partitions: if only.is_some() { 1 } else { layout.partitioning.count() as usize },
            layout: layout.version,
            deadline: cx.now.time + timeout,
            hedge_delay: timeout / HEDGE_DIVISOR,
            tally,
            own_page: OwnPage::NotRequested,
            trace: ListingTrace::new(options.explain, cx.now.time),
            _permit: permit,
        };
        let id = self.next_id();
        self.timers.insert((listing.deadline, ListingTimer::Deadline(id)));
        self.open.insert(id, listing);
        self.advance(cx, id);
    }

    pub(crate) fn on_message(&mut self, cx: &mut ListingContext<'_>, from: NodeId, message: ListMessage) {
        if !matches!(message, ListMessage::Request { .. }) {
            cx.shard.peers.on_any_response(from, cx.now.time);
        }
        match message {
            ListMessage::Request { request, query, partitions, layout, known } => {
                let requester = Requester::Peer { node: from, request };
                // As with reads, refuse a coordinator whose quorums may not intersect the current ones.
                if cx.view.layouts.is_stale_reader(from, layout) {
                    return self.deliver(cx, requester, None, partitions);
                }
                if known.is_some()
                    && known == cx.readable.fingerprint(&partitions)
                    && partitions.iter().all(|partition| cx.is_readable(*partition))
                {
                    return cx.send(from, ListMessage::Unchanged { request });
                }
                self.list_locally(cx, requester, *query, partitions);
            }
            ListMessage::Response { request, page, refused, clocks } => {
                if self.requests.get(&request).is_some_and(|sent| sent.node == from) {
                    self.on_page(cx, request, page.map(|page| KeyPage { clocks, ..*page }), refused);
                }
            }
            ListMessage::Unchanged { request } => {
                if self.requests.get(&request).is_some_and(|sent| sent.node == from)
                    && let Some(sent) = self.remove_request(request)
                    && let Some(listing) = self.open.get_mut(&sent.listing)
                {
                    let id = sent.listing;
                    listing.trace.on_response(request, CallResult::Same, cx.now.time);
                    listing.on_unchanged(sent);
                    self.advance(cx, id);
                }
            }
        }
    }

    /// Handles a page from the local store, where `None` is a failure.
    pub(crate) fn on_local_page(&mut self, cx: &mut ListingContext<'_>, id: u64, page: Option<KeyPage>) {
        let Some(LocalPage { requester, partitions, mut refused, .. }) = self.local_pages.remove(&id) else { return };
        // A replica that has lost data since the request may be missing keys on the page.
        refused.extend(partitions.into_iter().filter(|partition| !cx.is_readable(*partition)));
        self.deliver(cx, requester, page, refused);
    }

    /// Fails the page requests to peers that have gone down or restarted.
    pub(crate) fn on_view_change(&mut self, cx: &mut ListingContext<'_>, previous: &View) {
        let is_lost = |request: &PageRequest| previous.boot_id_of(request.node) != cx.view.boot_id_of(request.node);
        let lost: Vec<u64> = self.requests.iter().filter(|(_, request)| is_lost(request)).map(|(id, _)| *id).collect();
        lost.into_iter().for_each(|request| self.on_page(cx, request, None, Vec::new()));
    }

    pub(crate) fn fire_timers(&mut self, cx: &mut ListingContext<'_>) {
        while let Some((_, timer)) = self.timers.first().copied().filter(|(at, _)| *at <= cx.now.time) {
            self.timers.pop_first();
            match timer {
                ListingTimer::Deadline(id) => {
                    if let Some(Listing { request, tally, trace, .. }) = self.close(id) {
                        cx.respond(request, Outcome::Failed(tally.timeout()), trace);
                    }
                }
                ListingTimer::Hedge(request) => self.hedge(cx, request),
            }
        }
    }

    /// Responds if all quorums are reached. Otherwise requests pages for the partitions that lack a quorum of responses and
    /// requests in flight.
    fn advance(&mut self, cx: &mut ListingContext<'_>, id: u64) {
        let Some(listing) = self.open.get(&id) else { return };
        if listing.tally.is_complete() {
            if let Some(Listing { request, query, tally, trace, .. }) = self.close(id) {
                let mut page = tally.merged(&query);
                prepare_copies(cx, &mut page.copies);
                cx.respond(request, Outcome::Listed(Box::new(page)), trace);
            }
            return;
        }
        let mut ranks = BTreeMap::new();
        match listing.tally.missing(|node| *ranks.entry(node).or_insert_with(|| cx.rank(node))) {
            Ok(missing) => self.send_requests(cx, id, &missing),
            Err(Uncovered { required, reachable }) => {
                if let Some(Listing { request, trace, .. }) = self.close(id) {
                    cx.respond(request, Outcome::Failed(Failure::TooFewReplicas { required, reachable }), trace);
                }
            }
        }
    }

    fn send_requests(&mut self, cx: &mut ListingContext<'_>, id: u64, missing: &BTreeMap<NodeId, Assignment>) {
        let Some(listing) = self.open.get_mut(&id) else { return };
        let is_first = matches!(listing.own_page, OwnPage::NotRequested);
        let own = missing.get(&cx.view.me).filter(|own| is_first && !own.is_fallback);
        let hedge_at = cx.now.time + listing.hedge_delay;
        let mut local = None;
        for (&node, assignment) in missing {
            self.last_id += self.shards;
            let request = self.last_id;
            let partitions = assignment.partitions.clone();
            listing.tally.mark_requested(node, &partitions);
            listing.trace.on_request(request, node, cx.now.time);
            let mut check_at = hedge_at;
            if node != cx.view.me {
                check_at = hedge_at.min(cx.with_shard(|shard| shard.first_probe_at(&[node])));
            }
            self.requests.insert(request, PageRequest { listing: id, node, partitions, hedge_at, check_at });
            self.timers.insert((check_at, ListingTimer::Hedge(request)));
            let query = listing.query_for(assignment);
            let partitions = if assignment.is_fallback { Vec::new() } else { assignment.partitions.clone() };
            if node == cx.view.me {
                local = Some((request, query, partitions));
            } else {
                let is_comparable = own.is_some_and(|own| own.partitions == partitions);
                let known = if is_comparable { cx.readable.fingerprint(&partitions) } else { None };
                let query = Box::new(query);
                cx.send(node, ListMessage::Request { request, query, partitions, layout: listing.layout, known });
            }
        }
        // The local request is last, because an immediate response may end the listing.
        if let Some((request, query, partitions)) = local {
            if own.is_some() {
                listing.own_page = OwnPage::Awaited(request, Vec::new());
            }
            self.list_locally(cx, Requester::Local { request }, query, partitions);
        }
    }

    fn hedge(&mut self, cx: &mut ListingContext<'_>, request: u64) {
        let Some(sent) = self.requests.get_mut(&request) else { return };
        if cx.now.time < sent.hedge_at
            && let Some(check_at) = cx.with_shard(|shard| shard.probe(sent.node))
        {
            sent.check_at = check_at.min(sent.hedge_at);
            self.timers.insert((sent.check_at, ListingTimer::Hedge(request)));
            return;
        }
        let id = sent.listing;
        cx.shard.peers.start_wait(sent.node, Awaited::Page, cx.now.time);
        if let Some(listing) = self.open.get_mut(&id) {
            listing.tally.mark_late(sent.node, &sent.partitions);
            listing.resolve_own_page(request, None);
        }
        self.advance(cx, id);
    }

    fn on_page(
        &mut self,
        cx: &mut ListingContext<'_>,
        request: u64,
        page: Option<KeyPage>,
        mut refused: Vec<PartitionId>,
    ) {
        let Some(PageRequest { listing: id, node, partitions, .. }) = self.remove_request(request) else { return };
        let Some(listing) = self.open.get_mut(&id) else { return };
        let result = if page.is_some() { CallResult::Done } else { CallResult::Refused };
        listing.trace.on_response(request, result, cx.now.time);
        listing.resolve_own_page(request, page.as_ref().filter(|_| refused.is_empty()));
        match page {
            Some(mut page) => {
                cx.shard.peers.end_wait(node, Awaited::Page);
                // The page may have keys of the refused partitions, which must not count toward a quorum.
                if !refused.is_empty() {
                    page.entry_hashes.clear();
                    page.copies.clear();
                    page.clocks.retain(|(partition, _)| !refused.contains(partition));
                }
                refused.sort_unstable();
                listing.tally.add_response(node, &partitions, page);
                listing.tally.mark_unavailable(node, &refused);
            }
            None => listing.tally.mark_unavailable(node, &partitions),
        }
        self.advance(cx, id);
    }

    /// Requests a page from the local store for the readable partitions, and refuses the others.
    fn list_locally(
        &mut self,
        cx: &mut ListingContext<'_>,
        requester: Requester,
        mut query: KeyQuery,
        mut partitions: Vec<PartitionId>,
    ) {
        if partitions.is_empty() {
            return self.deliver(cx, requester, Some(KeyPage::default()), Vec::new());
        }
        let refused = partitions.extract_if(.., |partition| !cx.is_readable(*partition)).collect();
        let permit = if partitions.is_empty() { None } else { self.page_limit.try_acquire(query.tenant, 1) };
        let Some(permit) = permit else { return self.deliver(cx, requester, None, refused) };
        query.limit = query.limit.clamp(1, MAX_PAGE_KEYS);
        let id = self.next_id();
        self.local_pages.insert(id, LocalPage { _permit: permit, requester, partitions: partitions.clone(), refused });
        cx.effects.push(Effect::List { id, query: Box::new(query), partitions });
    }

    fn deliver(
        &mut self,
        cx: &mut ListingContext<'_>,
        requester: Requester,
        mut page: Option<KeyPage>,
        refused: Vec<PartitionId>,
    ) {
        match requester {
            Requester::Local { request } => self.on_page(cx, request, page, refused),
            Requester::Peer { node, request } => {
                let clocks = page.as_mut().map(|page| std::mem::take(&mut page.clocks)).unwrap_or_default();
                cx.send(node, ListMessage::Response { request, page: page.map(Box::new), refused, clocks });
            }
        }
    }

    /// Removes a listing and its page requests, so that late responses are ignored.
    fn close(&mut self, id: u64) -> Option<Listing> {
        let unanswered: Vec<u64> =
            self.requests.iter().filter(|(_, sent)| sent.listing == id).map(|(request, _)| *request).collect();
        for request in unanswered {
            self.remove_request(request);
        }
        let listing = self.open.remove(&id)?;
        self.timers.remove(&(listing.deadline, ListingTimer::Deadline(id)));
        Some(listing)
    }

    fn remove_request(&mut self, request: u64) -> Option<PageRequest> {
        let sent = self.requests.remove(&request)?;
        self.timers.remove(&(sent.check_at, ListingTimer::Hedge(request)));
        Some(sent)
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += self.shards;
        self.last_id
    }

    /// Returns the id and the node of each request for a page that a listing waits for. The node may be this one.
    pub(crate) fn open_calls(&self) -> impl Iterator<Item = (u64, NodeId)> {
        let awaited = self.requests.iter().filter(move |(_, request)| self.open.contains_key(&request.listing));
        awaited.map(|(id, request)| (*id, request.node))
    }
}
