//! Durability: a successful request reached its quorum, and a strict request counted no hints.

use super::violation::{Property, Violation};
use dunlin_core::replication::{KeyRequest, Operation, Outcome, Overlap, Quorum, Sloppiness};
use dunlin_model::base::Key;
use std::collections::BTreeMap;

/// Checks the responses to commands against the quorums that they requested.
#[derive(Debug, Default)]
pub struct QuorumChecker {
    /// The number of fenced members in the last view of each node.
    fenced: BTreeMap<usize, usize>,
    open: BTreeMap<u64, OpenCommand>,
}

#[derive(Debug)]
struct OpenCommand {
    key: Key,
    /// R or W. The outcome does not tell which one applies, because a patch returns its value like a read.
    quorum: Quorum,
    sloppiness: Sloppiness,
    /// Whether this is a read that half of the replicas can serve.
    may_use_half: bool,
    /// The largest number of fenced members in any view since the command was sent.
    fenced: usize,
}

impl QuorumChecker {
    /// Records a command.
    pub fn sent(&mut self, request: u64, KeyRequest { key, operation, options, .. }: &KeyRequest) {
        let quorum = if matches!(operation, Operation::Get) { options.r } else { options.w };
        let fenced = self.fenced.values().copied().max().unwrap_or(0);
        let may_use_half = *operation == Operation::Get && options.overlap == Overlap::Majority;
        let command = OpenCommand { key: key.clone(), quorum, sloppiness: options.sloppiness, may_use_half, fenced };
        self.open.insert(request, command);
    }

    /// Records how many members of the live layouts are fenced in the view of `node`.
    pub fn note_fenced(&mut self, node: usize, fenced: usize) {
        self.fenced.insert(node, fenced);
        self.open.values_mut().for_each(|command| command.fenced = fenced.max(command.fenced));
    }

    /// Records that a request will get no response.
    pub fn abandoned(&mut self, request: u64) {
        self.open.remove(&request);
    }

    /// Checks a response. Ignores requests that were not commands, and strong keys, which use a majority whatever
    /// their options say.
    pub fn responded(&mut self, request: u64, outcome: &Outcome, is_strong: impl Fn(&Key) -> bool) -> Vec<Violation> {
        match self.open.remove(&request) {
            Some(command) if !is_strong(&command.key) => {
                let quorum = match outcome {
                    Outcome::Read(read) if command.may_use_half => Quorum::Count(read.replicas.div_ceil(2) as u8),
                    _ => command.quorum,
                };
                check_quorum(outcome, quorum, command.sloppiness, command.fenced)
            }
            _ => Vec::new(),
        }
    }
}

/// Checks the counts in a successful response against the requested quorum, using the N in the response.
/// `fenced` is the number of replicas that may have been fenced. A quorum is limited to the others.
fn check_quorum(outcome: &Outcome, requested: Quorum, sloppiness: Sloppiness, fenced: usize) -> Vec<Violation> {
    let (got, hinted, replicas) = match outcome {
        Outcome::Read(read) => (read.responses, read.hinted, read.replicas),
        Outcome::Written(written) => (written.acks, written.hinted, written.replicas),
        Outcome::Incremented { written, .. } => (written.acks, written.hinted, written.replicas),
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
    use dunlin_core::replication::Command;
    use dunlin_core::replication::{Condition, Options, ReadResult};
    use dunlin_model::causal::Filled;

    #[test]
    fn acknowledgement_without_a_durable_record_is_reported() {
        assert_eq!(check_durable(2, 2), None);
        assert_eq!(check_durable(2, 3), None);
        assert!(check_durable(2, 1).is_some());
    }

    #[test]
    fn operation_selects_the_quorum_and_only_strong_keys_are_exempt() {
        let write = Operation::Write { content: None, seen: None, condition: Condition::Always };
        let options = Options { r: Quorum::Count(1), w: Quorum::All, ..Options::default() };
        let outcome = Outcome::Read(ReadResult { state: Filled::default(), responses: 2, replicas: 3, hinted: 0 });
        let mut checker = QuorumChecker::default();
        for (operation, is_strong, violations) in
            [(Operation::Get, false, 0), (write.clone(), false, 1), (write, true, 0)]
        {
            checker.sent(1, &Command { key: Key::new("k").unwrap(), operation, options }.into());
            assert_eq!(checker.responded(1, &outcome, |_| is_strong).len(), violations);
        }
    }

    #[test]
    fn missed_quorum_and_hints_in_a_strict_response_are_reported() {
        let read =
            |responses, hinted| Outcome::Read(ReadResult { state: Filled::default(), responses, replicas: 3, hinted });
        assert_eq!(check_quorum(&read(2, 0), Quorum::Majority, Sloppiness::Strict, 0), []);
        assert_eq!(check_quorum(&read(1, 0), Quorum::Majority, Sloppiness::Strict, 0).len(), 1);
        assert_eq!(check_quorum(&read(2, 1), Quorum::Majority, Sloppiness::Strict, 0).len(), 1);
        assert_eq!(check_quorum(&read(4, 0), Quorum::Majority, Sloppiness::Strict, 0).len(), 1);
        assert_eq!(check_quorum(&read(2, 1), Quorum::Majority, Sloppiness::Sloppy, 0), []);
        assert_eq!(check_quorum(&read(1, 0), Quorum::Majority, Sloppiness::Strict, 1).len(), 1);
        assert_eq!(check_quorum(&read(1, 0), Quorum::Majority, Sloppiness::Strict, 2), []);
    }
}
