//! The connections of one node, as `runtime::transport::detector` has them: one for both directions, dialled when there is
//! something to say, given up when nothing was heard for a while.

use dunlin_core::base::Time;
use std::time::Duration;

/// As `transport::limits::DETECTOR_IDLE_TIMEOUT`.
const IDLE: Duration = Duration::from_secs(15);

/// As `transport::limits::HANDSHAKE_TIMEOUT`: so long a dial goes on that nobody answers.
pub(super) const DIAL_LIMIT: Duration = Duration::from_secs(2);

/// The connections to nodes of higher numbers: the others are with those of lower ones.
#[derive(Debug, Default)]
pub(super) struct Links(Vec<Link>);

#[derive(Debug)]
struct Link {
    peer: u32,
    /// Which processes speak over it.
    generations: Generations,
    /// The handshake is over; never, if nobody answers.
    ready: Time,
    last_used: Time,
}

/// The process of the lower node and that of the higher one.
pub(super) type Generations = (u32, u32);

/// What becomes of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// It can leave then.
    From(Time),
    /// It is lost: nobody answers, or who answers has forgotten the connection, and says so.
    Lost,
    /// There is no connection.
    None,
}

impl Links {
    /// A message for or from `peer` is to be sent.
    pub(super) fn find(&mut self, peer: u32, lives: Generations, speaker: Sender, hearer: Peer, now: Time) -> Route {
        let Some(place) = self.0.iter().position(|link| link.peer == peer) else { return Route::None };
        let link = &mut self.0[place];
        let limit = if link.ready == Time::NEVER { DIAL_LIMIT } else { IDLE };
        let (own_restarted, other_restarted) = match speaker {
            Sender::Lower => (link.generations.0 != lives.0, link.generations.1 != lives.1),
            Sender::Higher => (link.generations.1 != lives.1, link.generations.0 != lives.0),
        };
        if now.since(link.last_used) > limit || own_restarted {
            self.0.swap_remove(place);
            return Route::None;
        }
        if link.ready == Time::NEVER || hearer == Peer::Unreachable {
            return Route::Lost;
        }
        if other_restarted {
            self.0.swap_remove(place);
            return Route::Lost;
        }
        link.last_used = now;
        Route::From(link.ready)
    }

    /// A new connection, usable from `ready` on.
    pub(super) fn dial(&mut self, peer: u32, lives: Generations, now: Time, ready: Time) {
        self.0.retain(|link| now.since(link.last_used) <= IDLE);
        self.0.push(Link { peer, generations: lives, ready, last_used: now });
    }
}

/// Would it hear a message?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Peer {
    /// Yes, now or when it goes on.
    Reachable,
    /// It is dead or cut off.
    Unreachable,
}

/// Which of the two speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sender {
    Lower,
    Higher,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule: a connection serves both directions until it is silent for too long; who restarted has none, and its
    /// peer learns that by losing one message.
    #[test]
    fn a_restart_costs_its_peer_one_message() {
        let (mut links, now) = (Links::default(), Time(0));
        links.dial(7, (0, 0), now, now);
        for speaker in [Sender::Lower, Sender::Higher] {
            assert_eq!(links.find(7, (0, 0), speaker, Peer::Reachable, now), Route::From(now));
        }
        assert_eq!(links.find(7, (0, 1), Sender::Lower, Peer::Reachable, now), Route::Lost);
        assert_eq!(links.find(7, (0, 1), Sender::Lower, Peer::Reachable, now), Route::None);
        links.dial(7, (0, 1), now, now);
        assert_eq!(links.find(7, (1, 1), Sender::Lower, Peer::Reachable, now), Route::None);
        links.dial(7, (1, 1), now, now);
        assert_eq!(links.find(7, (1, 1), Sender::Lower, Peer::Reachable, now + IDLE * 2), Route::None);
    }

    /// Rule: while nobody answers a dial, messages are lost without another one.
    #[test]
    fn a_vain_dial_takes_its_time() {
        let (mut links, now) = (Links::default(), Time(0));
        links.dial(7, (0, 0), now, Time::NEVER);
        assert_eq!(links.find(7, (0, 0), Sender::Lower, Peer::Unreachable, now + DIAL_LIMIT), Route::Lost);
        assert_eq!(links.find(7, (0, 0), Sender::Lower, Peer::Unreachable, now + DIAL_LIMIT * 2), Route::None);
    }
}
