//! The state of one connection, and the order in which connections are shed.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use dunlin_model::base::{Shares, Tenant};
use dunlin_service::auth::Caller;
use tokio::time::Instant;

/// A connection that has been idle for less than this may be about to send a request.
const RECENTLY_IDLE: Duration = Duration::from_secs(1);

/// At most one in this many connections is spared for being recently idle. Otherwise a flood of new connections would
/// displace requests in progress.
const SPARED_RATIO: usize = 8;

/// The position of a connection in the cycle of request and response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Idle, in the TLS handshake, or receiving the headers of a request.
    AwaitingRequest,
    /// Receiving the body of a request that has had no effect yet.
    ReceivingBody,
    /// Running the handler.
    Processing,
    /// Discarding a body that the handler did not read.
    DiscardingBody,
    /// Producing the body of the response.
    Responding,
    /// Sending the rest of a complete response.
    Flushing,
}

/// The reason that a connection is closed even if its request is still in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Eviction {
    /// The caller has lost a permission.
    Revoked,
    /// The node is at its connection limit, and the tenant has most of the connections.
    OverShare,
}

/// What a connection is doing.
#[derive(Debug, Clone)]
pub(super) struct Activity {
    /// The client's IP address.
    pub(super) address: Option<IpAddr>,
    /// The sender of the current request, once it has been authenticated.
    pub(super) caller: Caller,
    /// The tenant of the last request.
    pub(super) tenant: Tenant,
    pub(super) eviction: Option<Eviction>,
    pub(super) stage: Stage,
    /// When the connection became idle, or when its request arrived.
    pub(super) since: Instant,
    /// When the client last read, if a write is waiting for it to read more.
    pub(super) blocked_since: Option<Instant>,
    /// The size of the part of the response that is in memory.
    pub(super) response_bytes: usize,
    /// The bytes that count toward the limit on unread responses.
    pub(super) charged_bytes: usize,
    /// Whether the connection has been asked to close.
    pub(super) is_shed: bool,
    /// Whether the current request may change users or tokens.
    pub(super) is_admin_change: bool,
}

impl Activity {
    /// Returns whether the request may have revoked its own caller, and be waiting for the other nodes to save that.
    pub(super) fn may_await_confirmation(&self) -> bool {
        self.is_admin_change && self.stage == Stage::Processing
    }

    pub(super) fn new(address: Option<IpAddr>, now: Instant) -> Activity {
        let stage = Stage::AwaitingRequest;
        Activity {
            address,
            caller: Caller::Unauthenticated,
            tenant: Tenant::CONNECTING,
            eviction: None,
            is_admin_change: false,
            stage,
            since: now,
            blocked_since: None,
            response_bytes: 0,
            charged_bytes: 0,
            is_shed: false,
        }
    }

    /// Returns whether the next step is the client's.
    pub(super) fn is_waiting_for_client(&self) -> bool {
        let is_reading = matches!(self.stage, Stage::AwaitingRequest | Stage::ReceivingBody | Stage::DiscardingBody);
        is_reading || self.blocked_since.is_some()
    }
}

/// Returns the total `amount` of each tenant's connections.
pub(super) fn per_tenant<T>(connections: &[(Activity, T)], amount: fn(&Activity) -> usize) -> Shares {
    let mut shares = Shares::new(usize::MAX);
    for (activity, _) in connections {
        shares.add(activity.tenant, amount(activity));
    }
    shares
}

/// Sorts connections in the order in which to shed them.
///
/// The connections of an address that has more than half of them come first. Within that group and within the rest,
/// idle connections precede requests in progress, and older ones precede newer ones. The most recently idle connections
/// come last, so that a new client has time to send its request. After all of these come the tenants with less than
/// half as many connections as the largest. That rule applies between users, and then between the tenants of a user.
pub(super) fn sort_for_shedding<T>(connections: &mut [(Activity, T)], now: Instant) {
    let mut counts: HashMap<Option<IpAddr>, usize> = HashMap::new();
    for (activity, _) in connections.iter() {
        *counts.entry(activity.address).or_default() += 1;
    }
    let majority = counts.into_iter().find(|(_, count)| *count > connections.len() / 2).map(|(address, _)| address);

    let tenants = per_tenant(connections, |_| 1);
    let largest = connections.iter().map(|(activity, _)| tenants.held(activity.tenant)).max().unwrap_or(0);
    let largest_alone = connections.iter().map(|(activity, _)| tenants.held_alone(activity.tenant)).max().unwrap_or(0);
    connections.sort_by_key(|(activity, _)| activity.since);
    let newest_first = connections.iter().rev().map(|(activity, _)| activity);
    let recently_idle = newest_first
        .filter(|activity| activity.stage == Stage::AwaitingRequest && now - activity.since < RECENTLY_IDLE);
    let spared_from = recently_idle.take(connections.len() / SPARED_RATIO).last().map(|activity| activity.since);

    connections.sort_by_key(|(activity, _)| {
        let is_idle = activity.stage == Stage::AwaitingRequest;
        let is_spared = is_idle && spared_from.is_some_and(|from| activity.since >= from);
        let is_user = match activity.tenant {
            Tenant::SYSTEM | Tenant::UNAUTHENTICATED => false,
            Tenant::CONNECTING => is_spared || !is_idle,
            _ => true,
        };
        let is_protected = is_user && tenants.held(activity.tenant) < largest / 2;
        let is_protected_alone = is_user && tenants.held_alone(activity.tenant) < largest_alone / 2;
        (is_protected, is_protected_alone, majority != Some(activity.address), is_spared, !is_idle)
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the indexes of (last byte of the address, stage, age in milliseconds) in shedding order.
    fn order(connections: &[(u8, Stage, u64)]) -> Vec<usize> {
        let now = Instant::now() + Duration::from_secs(3_600);
        let activity = |&(host, stage, age): &(u8, Stage, u64)| Activity {
            stage,
            ..Activity::new(Some([10, 0, 0, host].into()), now - Duration::from_millis(age))
        };
        let mut numbered: Vec<_> = connections.iter().map(activity).zip(0..).collect();
        sort_for_shedding(&mut numbered, now);
        numbered.into_iter().map(|(_, index)| index).collect()
    }

    #[test]
    fn idle_connections_are_shed_before_requests_and_oldest_first() {
        use Stage::*;
        let connections =
            [(1, Flushing, 50), (1, AwaitingRequest, 1), (1, ReceivingBody, 9_000), (1, AwaitingRequest, 2)];
        assert_eq!(order(&connections), [3, 1, 2, 0]);
    }

    #[test]
    fn new_connection_outlasts_slow_requests() {
        let mut connections = vec![(1, Stage::ReceivingBody, 20); SPARED_RATIO];
        connections.extend([(1, Stage::AwaitingRequest, 1), (1, Stage::AwaitingRequest, 2)]);
        let order = order(&connections);
        assert_eq!((order.first(), order.last()), (Some(&(SPARED_RATIO + 1)), Some(&SPARED_RATIO)));
    }

    #[test]
    fn address_with_most_of_the_connections_is_shed_first() {
        let connections = [(1, Stage::AwaitingRequest, 9_000), (2, Stage::Processing, 1), (2, Stage::Flushing, 2)];
        assert_eq!(order(&connections), [2, 1, 0]);
    }
}
