//! Durability: a successful request reached its quorum, and a strict request counted no hints.

use super::violation::{Property, Violation};
use dunlin_core::replication::{Options, Outcome, Quorum, Sloppiness};
use std::collections::BTreeMap;

/// Checks the responses to commands against the quorums that they requested.
#[derive(Debug, Default)]
pub struct QuorumChecker {
    /// The number of fenced members in the last view of each node.
    fenced: BTreeMap<usize, usize>,
    /// The options of each command in flight, and the largest number of fenced members in any view since it was sent.
    open: BTreeMap<u64, (Options, usize)>,
}

impl QuorumChecker {
    /// Records a command.
    pub fn sent(&mut self, request: u64, options: Options) {
        self.open.insert(request, (options, self.fenced.values().copied().max().unwrap_or(0)));
    }

    /// Records how many members of the live layouts are fenced in the view of `node`.
    pub fn note_fenced(&mut self, node: usize, fenced: usize) {
        self.fenced.insert(node, fenced);
        self.open.values_mut().for_each(|(_, largest)| *largest = fenced.max(*largest));
    }

    /// Records that a request will get no response.
    pub fn abandoned(&mut self, request: u64) {
        self.open.remove(&request);
    }

    /// Checks a response. Ignores requests that were not commands.
    pub fn responded(&mut self, request: u64, outcome: &Outcome) -> Vec<Violation> {
        let Some((options, fenced)) = self.open.remove(&request) else { return Vec::new() };
        check_quorum(outcome, [options.w, options.r], options.sloppiness, fenced)
    }
}

/// Checks the counts in a successful response against the requested W and R, using the N in the response.
/// `fenced` is the number of replicas that may have been fenced. A quorum is limited to the others.
fn check_quorum(outcome: &Outcome, [w, r]: [Quorum; 2], sloppiness: Sloppiness, fenced: usize) -> Vec<Violation> {
    let (got, requested, hinted, replicas) = match outcome {
        Outcome::Read(read) => (read.responses, r, read.hinted, read.replicas),
        Outcome::Written(written) => (written.acks, w, written.hinted, written.replicas),
        Outcome::Incremented { written, .. } => (written.acks, w, written.hinted, written.replicas),
        _ => return Vec::new(),
    };
    let wanted = match requested {
        Quorum::Count(count) => usize::from(count),
        Quorum::Majority | Quorum::LocalMajority | Quorum::All => requested.of(replicas).unwrap_or(replicas),
    };
    let wanted = if fenced == 0 { wanted } else { wanted.min(replicas.saturating_sub(fenced).max(1)) };
    let strict = sloppiness == Sloppiness::Strict || requested == Quorum::LocalMajority;
    let faults = [
        (got < wanted, format!("the response counts {got} replicas, but {wanted} were requested")),
        (strict && hinted > 0, format!("the response to a strict request counts {hinted} hints")),
        (
            strict && got > replicas,
            format!("the response to a strict request counts {got} replicas, but only {replicas} exist"),
        ),
    ];
    faults
        .into_iter()
        .filter(|(wrong, _)| *wrong)
        .map(|(_, detail)| Violation::new(Property::Durability, detail))
        .collect()
}

/// Checks that the number of acknowledgements does not exceed the number of nodes that have a durable record of the
/// write.
pub fn check_durable(acks: usize, durable_on: usize) -> Option<Violation> {
    let detail =
        || format!("the response counts {acks} acknowledgements, but only {durable_on} nodes have a durable record");
    (durable_on < acks).then(|| Violation::new(Property::Durability, detail()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::replication::ReadResult;
    use dunlin_model::causal::Filled;

    #[test]
    fn acknowledgement_without_a_durable_record_is_reported() {
        assert_eq!(check_durable(2, 2), None);
        assert_eq!(check_durable(2, 3), None);
        assert!(check_durable(2, 1).is_some());
    }

    #[test]
    fn missed_quorum_and_hints_in_a_strict_response_are_reported() {
        let read =
            |responses, hinted| Outcome::Read(ReadResult { state: Filled::default(), responses, replicas: 3, hinted });
        assert_eq!(check_quorum(&read(2, 0), [Quorum::Majority; 2], Sloppiness::Strict, 0), []);
        assert_eq!(check_quorum(&read(1, 0), [Quorum::Majority; 2], Sloppiness::Strict, 0).len(), 1);
        assert_eq!(check_quorum(&read(2, 1), [Quorum::Majority; 2], Sloppiness::Strict, 0).len(), 1);
        assert_eq!(check_quorum(&read(4, 0), [Quorum::Majority; 2], Sloppiness::Strict, 0).len(), 1);
        assert_eq!(check_quorum(&read(2, 1), [Quorum::Majority; 2], Sloppiness::Sloppy, 0), []);
        assert_eq!(check_quorum(&read(1, 0), [Quorum::Majority; 2], Sloppiness::Strict, 1).len(), 1);
        assert_eq!(check_quorum(&read(1, 0), [Quorum::Majority; 2], Sloppiness::Strict, 2), []);
    }
}
