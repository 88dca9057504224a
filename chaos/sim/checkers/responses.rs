//! Every command is answered exactly once, and in time.

use super::violation::{Property, Violation};
use dunlin_core::base::Time;
use std::collections::BTreeMap;

/// Commands that wait for their answer.
#[derive(Debug, Default)]
pub struct InFlightRequests {
    open: BTreeMap<u64, Open>,
}

#[derive(Debug, Clone, Copy)]
struct Open {
    node: usize,
    due: Time,
}

/// What is to be said of a command whose time is over.
#[derive(Debug, PartialEq, Eq)]
pub enum RequestStatus {
    /// It was answered, or its node died.
    Finished,
    /// Its node was paused meanwhile: look again then.
    Extended(Time),
    /// It should have been answered by now.
    Overdue(Violation),
}

impl InFlightRequests {
    /// A command is sent to a node, to be answered by `due`.
    pub fn sent(&mut self, request: u64, node: usize, due: Time) {
        self.open.insert(request, Open { node, due });
    }

    /// An answer comes from a node. A second one, or one that nobody asked for, is a violation.
    pub fn responded(&mut self, request: u64, node: usize) -> Option<Violation> {
        match self.open.remove(&request) {
            Some(open) if open.node == node => None,
            other => {
                let what = format!("node {node} answers request {request}, which waits as {other:?}");
                Some(Violation::new(Property::SingleResponse, what))
            }
        }
    }

    /// A process is gone: nobody is answered by it any more. Returns the commands it leaves open.
    pub fn abandon_all(&mut self, node: usize) -> Vec<u64> {
        let (gone, left) = std::mem::take(&mut self.open).into_iter().partition(|(_, open)| open.node == node);
        self.open = left;
        BTreeMap::into_keys(gone).collect()
    }

    /// A process stood still for some time: its commands have that much longer.
    pub fn extend_deadlines(&mut self, node: usize, until: Time, margin: std::time::Duration) {
        for open in self.open.values_mut().filter(|open| open.node == node) {
            open.due = open.due.max(until + margin);
        }
    }

    /// Looks at a command whose time may be over.
    pub fn status(&self, request: u64, now: Time) -> RequestStatus {
        match self.open.get(&request) {
            None => RequestStatus::Finished,
            Some(open) if open.due > now => RequestStatus::Extended(open.due),
            Some(open) => {
                let what = format!("request {request} at node {} is open past its time-out", open.node);
                RequestStatus::Overdue(Violation::new(Property::TimelyResponse, what))
            }
        }
    }

    /// How many are open.
    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// None is open.
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_answer_and_a_missing_one_are_reported() {
        let mut requests = InFlightRequests::default();
        requests.sent(1, 0, Time(10));
        requests.sent(2, 0, Time(10));
        assert_eq!(requests.responded(1, 0), None);
        assert!(requests.responded(1, 0).is_some());
        assert_eq!(requests.status(1, Time(11)), RequestStatus::Finished);
        assert!(matches!(requests.status(2, Time(11)), RequestStatus::Overdue(_)));
        requests.extend_deadlines(0, Time(20), std::time::Duration::ZERO);
        assert_eq!(requests.status(2, Time(11)), RequestStatus::Extended(Time(20)));
        assert_eq!(requests.abandon_all(0), [2]);
        assert_eq!(requests.status(2, Time(21)), RequestStatus::Finished);
    }
}
