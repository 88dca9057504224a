//! Full sync of the member table.
//!
//! The request carries one fingerprint per bucket of members, and the response carries the records of the buckets that
//! differ. The cost therefore depends on the size of the difference, not of the cluster.

use super::message::{Header, MAX_FULL_SYNC_BYTES, MessageKind, MessageWriter};
use super::sender::Gossip;
use crate::membership::context::{Context, DetectorEffect, Timer};
use crate::membership::members::{Fingerprints, Member, Record, bucket_of};
use dunlin_model::base::{NodeId, Time};
use std::time::Duration;

/// Minimum interval between syncs with members that became reachable. A healed network partition returns many members
/// at once, and one of them has the state of all.
const RECONNECT_SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// Starts full syncs and responds to them.
#[derive(Debug, Default)]
pub(crate) struct FullSync {
    /// When a sync was last requested because a member became reachable.
    last_reconnect: Option<Time>,
}

impl FullSync {
    /// Schedules the first periodic sync at a random point within one interval.
    pub(crate) fn start(cx: &mut Context<'_>) {
        let interval = u64::try_from(cx.config.full_sync_interval.as_micros()).unwrap_or(u64::MAX);
        let delay = Duration::from_micros(cx.random.between(0, interval));
        cx.set_timer(Timer::FullSync, cx.now + delay);
    }

    /// Runs the periodic sync, with a random neighbor because a connection to it already exists.
    pub(crate) fn on_timer(cx: &mut Context<'_>, gossip: &mut Gossip) {
        cx.set_timer(Timer::FullSync, cx.now + cx.config.full_sync_interval);
        if let Some((node, _)) = cx.random.pick(gossip.neighbors()).copied() {
            Self::request(cx, gossip, node);
        }
    }

    /// Syncs with a member that was unknown or unreachable until now.
    pub(crate) fn on_reconnect(&mut self, cx: &mut Context<'_>, gossip: &mut Gossip, node: NodeId) {
        if cx.is_running() && self.last_reconnect.is_none_or(|last| cx.now >= last + RECONNECT_SYNC_INTERVAL) {
            self.last_reconnect = Some(cx.now);
            Self::request(cx, gossip, node);
        }
    }

    pub(crate) fn request(cx: &mut Context<'_>, gossip: &mut Gossip, node: NodeId) {
        let Some(to) = gossip.address_of(node) else { return };
        let sequence = gossip.next_sequence();
        let header = gossip.header(Some(node), MessageKind::SyncRequest, sequence);
        let mut writer = MessageWriter::new(&header, MAX_FULL_SYNC_BYTES);
        writer.push_encoded(&gossip.roster().members().fingerprints().to_bytes());
        cx.effects.push(DetectorEffect::SendFullSync { to, bytes: writer.finish() });
    }

    /// Sends as many records of the differing buckets as fit. The first bucket is random, so that repeated requests
    /// receive different records.
    pub(crate) fn respond(cx: &mut Context<'_>, gossip: &Gossip, to: String, request: &Header, theirs: &Fingerprints) {
        let table = gossip.roster().members();
        let mut buckets = table.fingerprints().differing(theirs);
        let first = cx.random.below(buckets.len() as u64) as usize;
        buckets.rotate_left(first);
        let header = gossip.header(Some(request.sender), MessageKind::SyncResponse, request.sequence);
        let mut writer = MessageWriter::new(&header, MAX_FULL_SYNC_BYTES);
        let mut members: Vec<(usize, &Member)> = Vec::new();
        for member in table.values() {
            let rank = buckets.iter().position(|bucket| *bucket == bucket_of(member.node()));
            members.extend(rank.map(|rank| (rank, member)));
        }
        members.sort_by_key(|(rank, _)| *rank);
        for (_, member) in members {
            if !writer.push(&Record::full(member, gossip.states().accuser(member.node()))) {
                break;
            }
        }
        cx.effects.push(DetectorEffect::SendFullSync { to, bytes: writer.finish() });
    }
}
