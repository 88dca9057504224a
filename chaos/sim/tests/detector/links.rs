//! Models the runtime's gossip connections: one per pair of nodes, opened on demand and closed when idle.

use dunlin_model::base::Time;
use std::time::Duration;

/// The idle timeout of the runtime's gossip connections.
const IDLE: Duration = Duration::from_secs(15);

/// The handshake timeout of the runtime's transport.
pub(super) const DIAL_LIMIT: Duration = Duration::from_secs(2);

/// The connections of one node to nodes with higher indexes. Each connection is stored at its lower node.
#[derive(Debug, Default)]
pub(super) struct Links(Vec<Link>);

#[derive(Debug)]
struct Link {
    peer: u32,
    /// The processes that opened the connection.
    generations: Generations,
    /// The time at which the handshake completes, or `Time::NEVER` if it fails.
    ready: Time,
    last_used: Time,
}

/// The generations of the lower and the higher node's processes.
pub(super) type Generations = (u32, u32);

/// The state of the connection for one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// The message can be sent from this time on.
    From(Time),
    /// The message is lost, because the peer is unreachable or has restarted.
    Lost,
    /// There is no connection, so the sender must open one.
    None,
}

impl Links {
    /// Looks up the connection for a message to or from `peer`, and closes it if it is idle or stale.
    pub(super) fn find(
        &mut self,
        peer: u32,
        generations: Generations,
        sender: Sender,
        receiver: Peer,
        now: Time,
    ) -> Route {
        let Some(index) = self.0.iter().position(|link| link.peer == peer) else { return Route::None };
        let link = &mut self.0[index];
        let limit = if link.ready == Time::NEVER { DIAL_LIMIT } else { IDLE };
        let (own_restarted, other_restarted) = match sender {
            Sender::Lower => (link.generations.0 != generations.0, link.generations.1 != generations.1),
            Sender::Higher => (link.generations.1 != generations.1, link.generations.0 != generations.0),
        };
        if now.since(link.last_used) > limit || own_restarted {
            self.0.swap_remove(index);
            return Route::None;
        }
        if link.ready == Time::NEVER || receiver == Peer::Unreachable {
            return Route::Lost;
        }
        if other_restarted {
            self.0.swap_remove(index);
            return Route::Lost;
        }
        link.last_used = now;
        Route::From(link.ready)
    }

    /// Adds a connection whose handshake completes at `ready`.
    pub(super) fn dial(&mut self, peer: u32, generations: Generations, now: Time, ready: Time) {
        self.0.retain(|link| now.since(link.last_used) <= IDLE);
        self.0.push(Link { peer, generations, ready, last_used: now });
    }
}

/// Whether a message can reach its receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Peer {
    /// The receiver is running or stalled.
    Reachable,
    /// The receiver has crashed or is in another partition.
    Unreachable,
}

/// The end of a connection that sends a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sender {
    Lower,
    Higher,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A connection works in both directions until it is idle or one end restarts.
    #[test]
    fn restart_costs_the_peer_one_message() {
        let (mut links, now) = (Links::default(), Time(0));
        links.dial(7, (0, 0), now, now);
        for sender in [Sender::Lower, Sender::Higher] {
            assert_eq!(links.find(7, (0, 0), sender, Peer::Reachable, now), Route::From(now));
        }
        assert_eq!(links.find(7, (0, 1), Sender::Lower, Peer::Reachable, now), Route::Lost);
        assert_eq!(links.find(7, (0, 1), Sender::Lower, Peer::Reachable, now), Route::None);
        links.dial(7, (0, 1), now, now);
        assert_eq!(links.find(7, (1, 1), Sender::Lower, Peer::Reachable, now), Route::None);
        links.dial(7, (1, 1), now, now);
        assert_eq!(links.find(7, (1, 1), Sender::Lower, Peer::Reachable, now + IDLE * 2), Route::None);
    }

    #[test]
    fn messages_are_lost_until_a_failed_dial_times_out() {
        let (mut links, now) = (Links::default(), Time(0));
        links.dial(7, (0, 0), now, Time::NEVER);
        assert_eq!(links.find(7, (0, 0), Sender::Lower, Peer::Unreachable, now + DIAL_LIMIT), Route::Lost);
        assert_eq!(links.find(7, (0, 0), Sender::Lower, Peer::Unreachable, now + DIAL_LIMIT * 2), Route::None);
    }
}
