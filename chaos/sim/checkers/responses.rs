//! Checks that a running node sends exactly one response to each request, within its timeout.

use super::violation::{Property, Violation};
use dunlin_model::base::Time;
use std::collections::BTreeMap;

/// The requests that are waiting for a response.
#[derive(Debug, Default)]
pub struct InFlightRequests {
    open: BTreeMap<u64, Open>,
}

#[derive(Debug, Clone, Copy)]
struct Open {
    node: usize,
    due: Time,
}

/// The state of a request at its original deadline.
#[derive(Debug, PartialEq, Eq)]
pub enum RequestStatus {
    /// The request got a response, or its node stopped.
    Finished,
    /// The node was paused, so the deadline has moved to this time.
    Extended(Time),
    /// The response is overdue.
    Overdue(Violation),
}

impl InFlightRequests {
    /// Records a request to `node`, whose response is due at `due`.
    pub fn sent(&mut self, request: u64, node: usize, due: Time) {
        self.open.insert(request, Open { node, due });
    }

    /// Records a response. Returns a violation if the request is not in flight at `node`.
    pub fn responded(&mut self, request: u64, node: usize) -> Option<Violation> {
        match self.open.remove(&request) {
            Some(open) if open.node == node => None,
            other => {
                let detail =
                    format!("node {node} sent an unexpected response to request {request}, whose state is {other:?}");
                Some(Violation::new(Property::SingleResponse, detail))
            }
        }
    }

    /// Removes and returns the requests at a node that has stopped.
    pub fn abandon_all(&mut self, node: usize) -> Vec<u64> {
        let (gone, left) = std::mem::take(&mut self.open).into_iter().partition(|(_, open)| open.node == node);
        self.open = left;
        BTreeMap::into_keys(gone).collect()
    }

    /// Moves the deadlines of all requests at `node` to at least `margin` after `until`.
    pub fn extend_deadlines(&mut self, node: usize, until: Time, margin: std::time::Duration) {
        for open in self.open.values_mut().filter(|open| open.node == node) {
            open.due = open.due.max(until + margin);
        }
    }

    /// Returns the state of `request` at the time `now`.
    pub fn status(&self, request: u64, now: Time) -> RequestStatus {
        match self.open.get(&request) {
            None => RequestStatus::Finished,
            Some(open) if open.due > now => RequestStatus::Extended(open.due),
            Some(open) => {
                let detail = format!("node {} did not respond to request {request} within its timeout", open.node);
                RequestStatus::Overdue(Violation::new(Property::TimelyResponse, detail))
            }
        }
    }

    /// Returns the number of requests in flight.
    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// Returns whether no request is in flight.
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_and_missing_responses_are_reported() {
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
