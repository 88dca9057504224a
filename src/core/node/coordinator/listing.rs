//! Key listings. The coordinator requests the next keys from R complete replicas of every partition and merges the
//! pages. See docs/internals/listing.md.

use crate::control::View;
use crate::node::context::{Awaited, Effect, Peers};
use crate::node::local::ReadablePartitions;
use crate::replication::{
    Failure, ListCommand, ListMessage, ListingTally, MAX_PAGE_KEYS, Message, Options, Outcome, Quorum, Sloppiness,
};
use dunlin_model::base::{NodeId, Nodes, Random, Shares, Tenant, Time};
use dunlin_model::ring::PartitionId;
use dunlin_store::{KeyPage, KeyQuery};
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

/// The listings that a node coordinates or serves. They span all partitions, so they do not belong to a shard.
#[derive(Debug, Default)]
pub(crate) struct Listings {
    open: BTreeMap<u64, Listing>,
    requests: BTreeMap<u64, PageRequest>,
    local_pages: BTreeMap<u64, LocalPage>,
    timers: BTreeSet<(Time, ListingTimer)>,
    last_id: u64,
}

#[derive(Debug)]
struct Listing {
    /// The driver's id for the client request.
    request: u64,
    query: KeyQuery,
    hedge_delay: Duration,
    tally: ListingTally,
}

/// A request for one page that this node has sent as the coordinator.
#[derive(Debug)]
struct PageRequest {
    listing: u64,
    node: NodeId,
    partitions: Vec<PartitionId>,
}

/// A page that the local store is building.
#[derive(Debug)]
struct LocalPage {
    tenant: Tenant,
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
    /// The page request with this id is late.
    Hedge(u64),
}

/// The node state that listings borrow while they handle an input.
pub(crate) struct ListingContext<'a> {
    pub(crate) now: Time,
    pub(crate) view: &'a View,
    pub(crate) readable: &'a ReadablePartitions,
    pub(crate) peers: &'a mut Peers,
    pub(crate) effects: &'a mut Vec<Effect>,
}

impl ListingContext<'_> {
    fn is_readable(&self, partition: PartitionId) -> bool {
        self.view.owners(partition).primaries().contains(&self.view.me) && self.readable.contains(partition)
    }

    fn send(&mut self, to: NodeId, message: ListMessage) {
        self.effects.push(Effect::Send { to: Nodes::from_slice(&[to]), message: Message::List(message) });
    }

    fn fail(&mut self, request: u64, failure: Failure) {
        self.effects.push(Effect::Respond { request, outcome: Outcome::Failed(failure) });
    }
}

/// Returns whether a listing with the default quorum makes do with one replica, because a static shard of two has a node
/// down. Its other node takes part in every write meanwhile, as it does in every sloppy read.
fn is_served_by_one_of_two(view: &View, options: &Options) -> bool {
    let layout = view.layout();
    (layout.replicas, options.r, options.sloppiness) == (2, Quorum::Majority, Sloppiness::Sloppy)
        && layout.groups.iter().flat_map(|group| &group.nodes).any(|node| !view.is_up(*node))
}

impl Listings {
    /// Starts ids at a random number, so that a late response to a previous process matches no request of this one.
    pub(crate) fn new(random: &mut Random) -> Self {
        Self { last_id: random.u64() >> 16, ..Self::default() }
    }

    pub(crate) fn deadline(&self) -> Time {
        self.timers.first().map_or(Time::NEVER, |(at, _)| *at)
    }

    /// Starts coordinating a client's request for a page of keys.
    pub(crate) fn start(&mut self, cx: &mut ListingContext<'_>, request: u64, command: ListCommand) {
        let ListCommand { mut query, options } = command;
        let layout = cx.view.layout();
        let replicas = layout.copies();
        let Some(required) = options.r.of(replicas) else {
            return cx.fail(request, Failure::QuorumTooLarge { replicas });
        };
        let required = if is_served_by_one_of_two(cx.view, &options) { 1 } else { required };
        if !Shares::allows_one(MAX_OPEN_LISTINGS, self.open.values().map(|listing| listing.query.tenant), query.tenant)
        {
            return cx.fail(request, Failure::Overloaded);
        }
        query.limit = query.limit.clamp(1, MAX_PAGE_KEYS);
        let timeout = Duration::from_millis(options.timeout_ms);
        let mut tally = ListingTally::new(Arc::clone(layout), required);
        if cx.view.layouts.versions.len() > 1 {
            for partition in layout.partitioning.all() {
                let owners = cx.view.owners(partition);
                tally.use_layout(partition, owners.layout());
                tally.mark_fenced(partition, owners.fenced());
            }
        }
        if options.r == Quorum::LocalMajority {
            tally.restrict_to_zone(cx.view.zone());
        }
        // The local quorum of a partition can be one replica.
        let smallest = if options.r == Quorum::LocalMajority { 1 } else { required };
        if !cx.view.trusts_own_copy(smallest, options.sloppiness) {
            tally.mark_unavailable(cx.view.me, &layout.partitioning.all().collect::<Vec<_>>());
        }
        let id = self.next_id();
        self.open.insert(id, Listing { request, query, hedge_delay: timeout / HEDGE_DIVISOR, tally });
        self.timers.insert((cx.now + timeout, ListingTimer::Deadline(id)));
        self.request_missing(cx, id);
    }

    pub(crate) fn on_message(&mut self, cx: &mut ListingContext<'_>, from: NodeId, message: ListMessage) {
        match message {
            ListMessage::Request { request, query, partitions, layout } => {
                let requester = Requester::Peer { node: from, request };
                // As with reads, refuse a coordinator whose quorums may not intersect the current ones.
                if cx.view.layouts.is_stale_reader(from, layout) {
                    return self.deliver(cx, requester, None, partitions);
                }
                self.list_locally(cx, requester, query, partitions);
            }
            ListMessage::Response { request, page, refused } => {
                if self.requests.get(&request).is_some_and(|sent| sent.node == from) {
                    self.on_page(cx, request, page, &refused);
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
        lost.into_iter().for_each(|request| self.on_page(cx, request, None, &[]));
    }

    pub(crate) fn fire_timers(&mut self, cx: &mut ListingContext<'_>) {
        while let Some((_, timer)) = self.timers.first().copied().filter(|(at, _)| *at <= cx.now) {
            self.timers.pop_first();
            match timer {
                ListingTimer::Deadline(id) => {
                    if let Some(Listing { request, tally, .. }) = self.close(id) {
                        cx.fail(request, tally.timeout());
                    }
                }
                ListingTimer::Hedge(request) => self.hedge(cx, request),
            }
        }
    }

    /// Requests pages for the partitions that lack a quorum of responses and requests in flight.
    fn request_missing(&mut self, cx: &mut ListingContext<'_>, id: u64) {
        let Some(listing) = self.open.get_mut(&id) else { return };
        let rank = |node: NodeId| {
            let is_late = node != cx.view.me && cx.peers.waited(node, Awaited::Page, cx.now).is_some();
            if is_late { u64::MAX } else { cx.view.distance(node) }
        };
        let up = cx
            .view
            .layouts
            .versions
            .iter()
            .chain([listing.tally.layout()])
            .flat_map(|layout| &layout.nodes)
            .filter(|node| cx.view.is_up(node.id));
        let ranks: BTreeMap<NodeId, u64> = up.map(|node| (node.id, rank(node.id))).collect();
        let missing = match listing.tally.missing(|node| ranks.get(&node).copied()) {
            Ok(missing) => missing,
            Err(uncovered) => {
                cx.fail(
                    listing.request,
                    Failure::TooFewReplicas { required: uncovered.required, reachable: uncovered.reachable },
                );
                self.close(id);
                return;
            }
        };
        for (node, partitions) in &missing {
            listing.tally.mark_requested(*node, partitions);
        }
        let layout = listing.tally.layout().version;
        let query = listing.query.clone();
        let hedge_at = cx.now + listing.hedge_delay;
        for (node, partitions) in missing {
            // An immediate local response may have ended the listing.
            if !self.open.contains_key(&id) {
                return;
            }
            let request = self.next_id();
            self.requests.insert(request, PageRequest { listing: id, node, partitions: partitions.clone() });
            self.timers.insert((hedge_at, ListingTimer::Hedge(request)));
            if node == cx.view.me {
                self.list_locally(cx, Requester::Local { request }, query.clone(), partitions);
            } else {
                cx.send(node, ListMessage::Request { request, query: query.clone(), partitions, layout });
            }
        }
    }

    fn hedge(&mut self, cx: &mut ListingContext<'_>, request: u64) {
        let Some(PageRequest { listing: id, node, partitions }) = self.requests.get(&request) else { return };
        cx.peers.start_wait(*node, Awaited::Page, cx.now);
        if let Some(listing) = self.open.get_mut(id) {
            listing.tally.mark_late(*node, partitions);
        }
        self.request_missing(cx, *id);
    }

    fn on_page(&mut self, cx: &mut ListingContext<'_>, request: u64, page: Option<KeyPage>, refused: &[PartitionId]) {
        let Some(PageRequest { listing: id, node, partitions }) = self.requests.remove(&request) else { return };
        let Some(listing) = self.open.get_mut(&id) else { return };
        match page {
            Some(mut page) => {
                cx.peers.end_wait(node, Awaited::Page);
                // The page may have keys of the refused partitions, which must not count toward a quorum.
                if !refused.is_empty() {
                    page.entry_hashes.clear();
                }
                listing.tally.add_response(node, &partitions, page);
                listing.tally.mark_unavailable(node, refused);
            }
            None => listing.tally.mark_unavailable(node, &partitions),
        }
        if !listing.tally.is_complete() {
            return self.request_missing(cx, id);
        }
        if let Some(Listing { request, query, tally, .. }) = self.close(id) {
            cx.effects.push(Effect::Respond { request, outcome: Outcome::Listed(tally.merged(&query)) });
        }
    }

    /// Requests a page from the local store for the readable partitions, and refuses the others.
    fn list_locally(
        &mut self,
        cx: &mut ListingContext<'_>,
        requester: Requester,
        mut query: KeyQuery,
        partitions: Vec<PartitionId>,
    ) {
        let (partitions, refused): (Vec<_>, Vec<_>) =
            partitions.into_iter().partition(|partition| cx.is_readable(*partition));
        let holders = self.local_pages.values().map(|page| page.tenant);
        if partitions.is_empty() || !Shares::allows_one(MAX_LOCAL_PAGES, holders, query.tenant) {
            return self.deliver(cx, requester, None, refused);
        }
        query.limit = query.limit.clamp(1, MAX_PAGE_KEYS);
        let id = self.next_id();
        self.local_pages
            .insert(id, LocalPage { tenant: query.tenant, requester, partitions: partitions.clone(), refused });
        cx.effects.push(Effect::List { id, query, partitions });
    }

    fn deliver(
        &mut self,
        cx: &mut ListingContext<'_>,
        requester: Requester,
        page: Option<KeyPage>,
        refused: Vec<PartitionId>,
    ) {
        match requester {
            Requester::Local { request } => self.on_page(cx, request, page, &refused),
            Requester::Peer { node, request } => cx.send(node, ListMessage::Response { request, page, refused }),
        }
    }

    /// Removes a listing and its page requests, so that late responses are ignored.
    fn close(&mut self, id: u64) -> Option<Listing> {
        self.requests.retain(|_, request| request.listing != id);
        self.open.remove(&id)
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}
