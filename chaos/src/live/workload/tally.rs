//! Counts the requests to running nodes and their failures by cause.

use dunlin_client::{ClientError, Response};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;

/// The finished requests that the record, register and set clients sent to running nodes, with any quorum. Each retry
/// is a request of its own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Tally {
    requests: u64,
    /// The number of failed requests by cause.
    failures: BTreeMap<String, u64>,
}

impl Tally {
    /// Counts a request, and its failure if it has a `cause`.
    pub(crate) fn count(&mut self, cause: Option<String>) {
        self.requests += 1;
        if let Some(cause) = cause {
            *self.failures.entry(cause).or_default() += 1;
        }
    }

    /// Returns the number of requests, including the failed ones.
    pub(crate) fn requests(&self) -> u64 {
        self.requests
    }

    /// Returns the number of failed requests.
    pub(crate) fn failed(&self) -> u64 {
        self.failures.values().sum()
    }

    /// Returns the requests that finished after `earlier` was copied from this tally.
    pub(crate) fn since(mut self, earlier: &Tally) -> Tally {
        self.requests -= earlier.requests;
        self.failures.retain(|cause, count| {
            *count -= earlier.failures.get(cause).unwrap_or(&0);
            *count > 0
        });
        self
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let failed = self.failed();
        let requests = self.requests;
        let percent = 100.0 * failed as f64 / requests.max(1) as f64;
        write!(f, "{failed} of {requests} requests to running nodes failed ({percent:.4} %)")?;
        self.failures.iter().try_for_each(|(cause, count)| write!(f, " [{count} x {cause}]"))
    }
}

/// Describes a failure without the details of the request, so that equal causes have equal descriptions.
pub(super) fn cause_of(result: &Result<Response, ClientError>) -> String {
    match result {
        Ok(response) => {
            let coordinator = response.problem().and_then(|problem| problem.coordinator);
            let forwarded = coordinator.map(|name| format!(", forwarded to {name}")).unwrap_or_default();
            format!("{} {}{forwarded}", response.status.as_u16(), response.code().unwrap_or_default())
        }
        Err(ClientError::TimedOut { .. }) => "client timeout".into(),
        Err(ClientError::Broken { .. }) => "broken connection".into(),
        Err(_) => "no connection".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn difference_omits_earlier_requests_and_causes() {
        let mut tally = Tally::default();
        [None, Some("a"), Some("b")].into_iter().for_each(|cause| tally.count(cause.map(String::from)));
        let earlier = tally.clone();
        [None, None, None, Some("b")].into_iter().for_each(|cause| tally.count(cause.map(String::from)));
        assert_eq!(tally.since(&earlier).to_string(), "1 of 4 requests to running nodes failed (25.0000 %) [1 x b]");
    }
}
