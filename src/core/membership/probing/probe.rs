//! One probe under way. No clock here.

/// A silent neighbour is pinged so often before it is accused; others ping it with the third. Where one in
/// twenty packets is lost, one ping in ten fails; four of them and the others, one in a million times.
const PINGS: u32 = 4;

/// Pings without an answer after which others are asked.
const DIRECT_PINGS: u32 = 2;

/// A probe of a neighbour: pings, then also those of others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Probe {
    sequence: u64,
    pings: u32,
    /// Relays asked that have not said that they live.
    silent_relays: Option<u32>,
}

/// What to do about a target that is still silent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// Ping it again.
    Ping,
    /// The same, and ask others.
    PingIndirectly,
    /// Nobody reached it.
    GiveUp,
}

impl Probe {
    /// The first ping, carrying `sequence` as all of this probe, has been sent.
    pub(super) fn new(sequence: u64) -> Self {
        Self { sequence, pings: 1, silent_relays: None }
    }

    /// The target had its time to answer the last ping.
    pub(super) fn next(&mut self) -> Next {
        self.pings += 1;
        match self.pings {
            pings if pings > PINGS => Next::GiveUp,
            pings if pings == DIRECT_PINGS + 1 => Next::PingIndirectly,
            _ => Next::Ping,
        }
    }

    /// So many relays were asked.
    pub(super) fn set_relays(&mut self, relays: u32) {
        self.silent_relays = Some(relays);
    }

    /// A relay says that it lives and that the target has not answered it.
    pub(super) fn on_nack(&mut self) {
        self.silent_relays = self.silent_relays.map(|silent| silent.saturating_sub(1));
    }

    /// How much a failure says against this node itself: a silent relay is as suspicious as a silent
    /// target. Where nobody could be asked, the failure alone.
    pub(super) fn health_penalty(&self) -> u32 {
        self.silent_relays.unwrap_or(1)
    }

    /// The number its pings carry.
    pub(super) fn sequence(&self) -> u64 {
        self.sequence
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule: a silent target is pinged four times, and others are asked halfway.
    #[test]
    fn others_are_asked_halfway() {
        let mut probe = Probe::new(1);
        assert_eq!([(); 4].map(|()| probe.next()), [Next::Ping, Next::PingIndirectly, Next::Ping, Next::GiveUp]);
    }

    /// Rule: a failure speaks against this node as far as relays are silent too; if there was nobody to ask,
    /// it does so itself.
    #[test]
    fn silent_relays_are_doubts() {
        let mut probe = Probe::new(1);
        assert_eq!(probe.health_penalty(), 1);
        probe.set_relays(2);
        probe.on_nack();
        assert_eq!(probe.health_penalty(), 1);
        probe.on_nack();
        assert_eq!(probe.health_penalty(), 0);
    }
}
