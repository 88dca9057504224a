//! The progress of one probe.

/// Number of pings before a silent neighbor is suspected. Indirect pings accompany the third. At 5% packet loss, one
/// ping in ten fails, and about one probe in a million.
const PINGS: u32 = 4;

/// Number of failed direct pings before indirect ones are sent.
const DIRECT_PINGS: u32 = 2;

/// A probe of one neighbor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Probe {
    sequence: u64,
    pings: u32,
    /// The number of relays that have not sent a nack, or `None` if no relay was asked.
    silent_relays: Option<u32>,
}

/// The next step for a target that has not responded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// Ping it again.
    Ping,
    /// Ping it again, and also through relays.
    PingIndirectly,
    /// The probe has failed.
    GiveUp,
}

impl Probe {
    /// Starts a probe after its first ping. All its pings use `sequence`.
    pub(super) fn new(sequence: u64) -> Self {
        Self { sequence, pings: 1, silent_relays: None }
    }

    /// Advances the probe after a ping has timed out.
    pub(super) fn next(&mut self) -> Next {
        self.pings += 1;
        match self.pings {
            pings if pings > PINGS => Next::GiveUp,
            pings if pings == DIRECT_PINGS + 1 => Next::PingIndirectly,
            _ => Next::Ping,
        }
    }

    pub(super) fn set_relays(&mut self, relays: u32) {
        self.silent_relays = Some(relays);
    }

    pub(super) fn on_nack(&mut self) {
        self.silent_relays = self.silent_relays.map(|silent| silent.saturating_sub(1));
    }

    /// Returns how much a failure of this probe worsens local health: one per missing nack, or one if there were no
    /// relays.
    pub(super) fn health_penalty(&self) -> u32 {
        self.silent_relays.unwrap_or(1)
    }

    pub(super) fn sequence(&self) -> u64 {
        self.sequence
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indirect_pings_start_with_the_third_of_four_pings() {
        let mut probe = Probe::new(1);
        assert_eq!([(); 4].map(|()| probe.next()), [Next::Ping, Next::PingIndirectly, Next::Ping, Next::GiveUp]);
    }

    #[test]
    fn missing_nacks_worsen_local_health() {
        let mut probe = Probe::new(1);
        assert_eq!(probe.health_penalty(), 1);
        probe.set_relays(2);
        probe.on_nack();
        assert_eq!(probe.health_penalty(), 1);
        probe.on_nack();
        assert_eq!(probe.health_penalty(), 0);
    }
}
