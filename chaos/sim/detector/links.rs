//! The connections of one node, as `runtime::detector` has them: one for both directions, dialled when there is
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
    lives: Lives,
    /// The handshake is over; never, if nobody answers.
    ready: Time,
    heard: Time,
}

/// The process of the lower node and that of the higher one.
pub(super) type Lives = (u32, u32);

/// What becomes of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    /// It can leave then.
    From(Time),
    /// It is lost: nobody answers, or who answers has forgotten the connection, and says so.
    Lost,
    /// There is no connection.
    None,
}

impl Links {
    /// A message for or from `peer` is to be sent.
    pub(super) fn find(&mut self, peer: u32, lives: Lives, speaker: Speaker, hearer: Hearer, now: Time) -> Way {
        let Some(place) = self.0.iter().position(|link| link.peer == peer) else { return Way::None };
        let link = &mut self.0[place];
        let limit = if link.ready == Time::NEVER { DIAL_LIMIT } else { IDLE };
        let (own_restarted, other_restarted) = match speaker {
            Speaker::Lower => (link.lives.0 != lives.0, link.lives.1 != lives.1),
            Speaker::Higher => (link.lives.1 != lives.1, link.lives.0 != lives.0),
        };
        if now.since(link.heard) > limit || own_restarted {
            self.0.swap_remove(place);
            return Way::None;
        }
        if link.ready == Time::NEVER || hearer == Hearer::Gone {
            return Way::Lost;
        }
        if other_restarted {
            self.0.swap_remove(place);
            return Way::Lost;
        }
        link.heard = now;
        Way::From(link.ready)
    }

    /// A new connection, usable from `ready` on.
    pub(super) fn dial(&mut self, peer: u32, lives: Lives, now: Time, ready: Time) {
        self.0.retain(|link| now.since(link.heard) <= IDLE);
        self.0.push(Link { peer, lives, ready, heard: now });
    }
}

/// Would it hear a message?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hearer {
    /// Yes, now or when it goes on.
    There,
    /// It is dead or cut off.
    Gone,
}

/// Which of the two speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Speaker {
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
        for speaker in [Speaker::Lower, Speaker::Higher] {
            assert_eq!(links.find(7, (0, 0), speaker, Hearer::There, now), Way::From(now));
        }
        assert_eq!(links.find(7, (0, 1), Speaker::Lower, Hearer::There, now), Way::Lost);
        assert_eq!(links.find(7, (0, 1), Speaker::Lower, Hearer::There, now), Way::None);
        links.dial(7, (0, 1), now, now);
        assert_eq!(links.find(7, (1, 1), Speaker::Lower, Hearer::There, now), Way::None);
        links.dial(7, (1, 1), now, now);
        assert_eq!(links.find(7, (1, 1), Speaker::Lower, Hearer::There, now + IDLE * 2), Way::None);
    }

    /// Rule: while nobody answers a dial, messages are lost without another one.
    #[test]
    fn a_vain_dial_takes_its_time() {
        let (mut links, now) = (Links::default(), Time(0));
        links.dial(7, (0, 0), now, Time::NEVER);
        assert_eq!(links.find(7, (0, 0), Speaker::Lower, Hearer::Gone, now + DIAL_LIMIT), Way::Lost);
        assert_eq!(links.find(7, (0, 0), Speaker::Lower, Hearer::Gone, now + DIAL_LIMIT * 2), Way::None);
    }
}
