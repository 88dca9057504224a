//! Locks: mutual exclusion, fencing tokens and the order of arrival. All times are true times.

use super::{Property, Violation};
use dunlin_model::base::Time;
use std::time::Duration;

/// The order of arrival is promised only while the cluster time varies by less than this.
const MAX_SPREAD_FOR_ORDER: Duration = Duration::from_millis(500);

/// What one holder has observed, from its first request for a lock to its release.
#[derive(Debug, Clone, Default)]
pub(crate) struct Holder {
    pub(crate) lock: String,
    /// When it sent its first request.
    pub(crate) arrived: Time,
    /// From its entry into the queue, for as long as it waited and its requests succeeded without delay.
    pub(crate) queued: Option<(Time, Time)>,
    /// Whether one of its requests failed or was delayed before it got the lock.
    pub(crate) was_disturbed: bool,
    /// The first lease and its renewals.
    pub(crate) leases: Vec<Lease>,
    /// When it learned that a renewal had not found its lock.
    pub(crate) lost: Option<Time>,
    /// When it sent its release.
    pub(crate) released: Option<Time>,
}

/// The response to an acquisition or a renewal.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lease {
    pub(crate) revision: u64,
    pub(crate) start: Time,
    pub(crate) end: Time,
    pub(crate) received: Time,
}

impl Holder {
    /// Returns whether `lease` is still in force at `time`, although it may end early by `spread`.
    fn holds(&self, lease: &Lease, time: Time, spread: Duration) -> bool {
        time + spread < lease.end && self.released.is_none_or(|released| time < released)
    }
}

/// Checks all `holders`. The cluster time has varied by `spread`.
pub(crate) fn check_locks(holders: &[Holder], spread: Duration) -> Option<Violation> {
    for (index, one) in holders.iter().enumerate() {
        if let Some(problem) = check_renewals(one, spread) {
            return Some(Violation::new(Property::Locks, format!("{problem}: {one:?}")));
        }
        for (_, other) in holders.iter().enumerate().filter(|(at, other)| *at != index && other.lock == one.lock) {
            if let Some(problem) = check_leases(one, other, spread).or(check_order(one, other, spread)) {
                return Some(Violation::new(Property::Locks, format!("{problem}: {one:?} and {other:?}")));
            }
        }
    }
    None
}

fn check_renewals(holder: &Holder, spread: Duration) -> Option<&'static str> {
    for (lease, renewal) in holder.leases.iter().zip(holder.leases.iter().skip(1)) {
        if holder.holds(lease, renewal.received, spread) && renewal.revision != lease.revision {
            return Some("a renewal has changed the revision");
        }
    }
    holder.holds(holder.leases.last()?, holder.lost?, spread).then_some("a lock was lost during its lease")
}

fn check_leases(one: &Holder, other: &Holder, spread: Duration) -> Option<&'static str> {
    for lease in &one.leases {
        for next in &other.leases {
            if next.revision == lease.revision || (lease.received < next.start && next.revision < lease.revision) {
                return Some("a later holder has no higher revision");
            }
            if lease.revision < next.revision && one.holds(lease, next.received, spread) {
                return Some("two clients hold the lock");
            }
        }
    }
    None
}

fn check_order(waiter: &Holder, other: &Holder, spread: Duration) -> Option<&'static str> {
    let (joined, until) = waiter.queued?;
    let is_promised = !other.was_disturbed && spread < MAX_SPREAD_FOR_ORDER;
    let has_overtaken = joined < other.arrived && other.leases.first()?.received < until;
    (is_promised && has_overtaken).then_some("a client has overtaken a waiter")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Time {
        Time(second * 1_000_000)
    }

    fn lease(revision: u64, start: u64) -> Lease {
        Lease { revision, start: at(start), end: at(start + 10), received: at(start + 1) }
    }

    fn holder(revision: u64, start: u64) -> Holder {
        Holder { arrived: at(start), leases: vec![lease(revision, start)], ..Holder::default() }
    }

    fn problem(holders: &[Holder], spread: u64) -> Option<String> {
        let violation = check_locks(holders, Duration::from_secs(spread))?;
        violation.detail.split(':').next().map(str::to_owned)
    }

    #[test]
    fn leases_may_overlap_only_after_a_release_or_by_the_spread_of_the_clocks() {
        let overlapping = [holder(1, 0), holder(2, 7)];
        assert_eq!(problem(&overlapping, 1).unwrap(), "two clients hold the lock");
        assert_eq!(problem(&overlapping, 2), None);
        assert_eq!(problem(&[Holder { released: Some(at(8)), ..holder(1, 0) }, holder(2, 7)], 0), None);
        assert_eq!(problem(&[Holder { lock: "other".into(), ..holder(1, 0) }, holder(2, 7)], 0), None);
    }

    #[test]
    fn revisions_increase_under_any_clocks() {
        for later in [4, 5] {
            assert_eq!(
                problem(&[holder(5, 0), holder(later, 20)], 99).unwrap(),
                "a later holder has no higher revision"
            );
        }
    }

    #[test]
    fn renewal_within_the_lease_keeps_the_lock_and_its_revision() {
        let renewed = |start| [Holder { leases: vec![lease(1, 0), lease(2, start)], ..Holder::default() }];
        assert_eq!(problem(&renewed(5), 0).unwrap(), "a renewal has changed the revision");
        assert_eq!(problem(&renewed(15), 0), None);
        let lost = |second| [Holder { lost: Some(at(second)), ..holder(1, 0) }];
        assert_eq!(problem(&lost(5), 0).unwrap(), "a lock was lost during its lease");
        assert_eq!(problem(&lost(15), 0), None);
    }

    #[test]
    fn waiter_is_overtaken_only_by_an_earlier_or_a_disturbed_client() {
        let waiter = Holder { queued: Some((at(5), at(20))), ..Holder::default() };
        assert_eq!(problem(&[waiter.clone(), holder(1, 6)], 0).unwrap(), "a client has overtaken a waiter");
        for other in [holder(1, 4), holder(1, 20), Holder { was_disturbed: true, ..holder(1, 6) }] {
            assert_eq!(problem(&[waiter.clone(), other], 0), None);
        }
    }
}
