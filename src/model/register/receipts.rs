//! The receipts by which a register recognizes a repeated step (at-most-once rule).
//!
//! Senders acknowledge their finished steps as in RIFL (Lee et al., "Implementing Linearizability at Large Scale and Low
//! Latency", 2015). Idle senders are forgotten as in Liskov et al., "Efficient At-Most-Once Messages Based on
//! Synchronized Clocks", 1991: a wrong clock can cause a refusal, but not a second application.

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

/// Maximum size of one result in bytes.
pub const MAX_RESULT_BYTES: usize = 1024;
/// Maximum size of all results in bytes. Every round logs them.
const MAX_TOTAL_RESULT_BYTES: usize = 32 << 10;
/// Maximum number of senders. The one with the oldest steps is forgotten first.
const MAX_SESSIONS: usize = 256;
/// Maximum number of receipts of one sender. The oldest is dropped first.
const MAX_SESSION_RECEIPTS: usize = 512;

/// Identifies all copies of one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepId {
    /// A random id of the sending shard, which changes with each start.
    pub sender: u64,
    /// Increases with each step of the sender, and is at least [`super::revision_at`] its cluster time.
    pub number: u64,
    /// The sender no longer waits for its steps in this partition that have lower numbers.
    pub first_open: u64,
}

/// The knowledge of a register about one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Receipt<'a> {
    /// The step was not applied.
    Absent,
    /// The step was applied, with this encoded result. It is empty if it was too large to keep.
    Applied(&'a [u8]),
    /// The step must be refused, because its receipt may have been dropped.
    Expired,
}

/// The decoded form of [`super::Register::receipts`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Receipts {
    /// The highest step number of any forgotten sender.
    horizon: u64,
    sessions: Vec<Session>,
    result_bytes: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Session {
    sender: u64,
    /// The steps with lower numbers have expired.
    first_open: u64,
    /// The applied steps in ascending order of their numbers, with their results.
    results: Vec<(u64, Bytes)>,
}

impl Receipts {
    /// Returns receipts in which all steps up to the number `horizon` have expired.
    pub fn starting_after(horizon: u64) -> Receipts {
        Receipts { horizon, ..Receipts::default() }
    }

    /// Decodes the result of [`Self::encode`]. Returns `None` if it is empty or truncated.
    pub fn decode(mut bytes: Bytes) -> Option<Receipts> {
        let mut receipts = Receipts::starting_after(bytes.try_get_u64().ok()?);
        while !bytes.is_empty() {
            let sender = bytes.try_get_u64().ok()?;
            let first_open = bytes.try_get_u64().ok()?;
            let mut results = Vec::new();
            for _ in 0..bytes.try_get_u16().ok()? {
                let number = bytes.try_get_u64().ok()?;
                let length = usize::from(bytes.try_get_u16().ok()?);
                if length > bytes.len() {
                    return None;
                }
                receipts.result_bytes += length;
                results.push((number, bytes.split_to(length)));
            }
            receipts.sessions.push(Session { sender, first_open, results });
        }
        Some(receipts)
    }

    /// Encodes the receipts with big-endian integers of fixed sizes. Serde would add 1% to the cost of a strong write.
    pub fn encode(&self) -> Bytes {
        let session_bytes: usize = self.sessions.iter().map(|session| 18 + 10 * session.results.len()).sum();
        let mut bytes = Vec::with_capacity(8 + session_bytes + self.result_bytes);
        bytes.put_u64(self.horizon);
        for session in &self.sessions {
            bytes.put_u64(session.sender);
            bytes.put_u64(session.first_open);
            bytes.put_u16(session.results.len() as u16);
            for (number, result) in &session.results {
                bytes.put_u64(*number);
                bytes.put_u16(result.len() as u16);
                bytes.put_slice(result);
            }
        }
        bytes.into()
    }

    /// Returns the number that a new step must exceed.
    pub fn horizon(&self) -> u64 {
        self.horizon
    }

    /// Returns whether a step was applied.
    pub fn get(&self, id: StepId) -> Receipt<'_> {
        if let Some(session) = self.sessions.iter().find(|session| session.sender == id.sender) {
            if let Some((_, result)) = session.results.iter().find(|(number, _)| *number == id.number) {
                return Receipt::Applied(result);
            }
            if id.number < session.first_open {
                return Receipt::Expired;
            }
        }
        if id.number <= self.horizon { Receipt::Expired } else { Receipt::Absent }
    }

    /// Records a step that was [`Receipt::Absent`], and drops the receipts that its sender no longer needs.
    pub fn insert(&mut self, id: StepId, result: &[u8]) {
        let mut session = match self.sessions.iter().position(|session| session.sender == id.sender) {
            Some(index) => self.sessions.swap_remove(index),
            None => Session { sender: id.sender, first_open: 0, results: Vec::new() },
        };
        let fits = result.len() <= MAX_RESULT_BYTES && self.result_bytes + result.len() <= MAX_TOTAL_RESULT_BYTES;
        let result = if fits { Bytes::copy_from_slice(result) } else { Bytes::new() };
        self.result_bytes += result.len();
        session.results.insert(session.count_below(id.number), (id.number, result));
        session.first_open = session.first_open.max(id.first_open);
        if let Some((excess, _)) = session.results.iter().nth_back(MAX_SESSION_RECEIPTS) {
            session.first_open = session.first_open.max(excess.saturating_add(1));
        }
        for (_, result) in session.results.drain(..session.count_below(session.first_open)) {
            self.result_bytes -= result.len();
        }
        self.sessions.push(session);
        if self.sessions.len() > MAX_SESSIONS
            && let Some(oldest) = self.sessions.iter().map(Session::last).min()
        {
            self.forget_up_to(oldest);
        }
    }

    /// Forgets the senders that have no step above `number`.
    pub fn forget_up_to(&mut self, number: u64) {
        for session in self.sessions.extract_if(.., |session| session.last() <= number) {
            self.horizon = self.horizon.max(session.last());
            self.result_bytes -= session.results.iter().map(|(_, result)| result.len()).sum::<usize>();
        }
    }
}

impl Session {
    fn last(&self) -> u64 {
        self.results.last().map_or(self.first_open, |(number, _)| *number)
    }

    fn count_below(&self, limit: u64) -> usize {
        self.results.partition_point(|(number, _)| *number < limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(sender: u64, number: u64, first_open: u64) -> StepId {
        StepId { sender, number, first_open }
    }

    #[test]
    fn receipt_is_kept_until_its_sender_acknowledges_it_or_is_forgotten() {
        let mut receipts = Receipts::default();
        receipts.insert(id(1, 12, 10), b"b");
        assert_eq!(receipts.get(id(1, 10, 10)), Receipt::Absent);
        receipts.insert(id(1, 10, 10), b"a");
        receipts.insert(id(2, 20, 20), &[0; MAX_RESULT_BYTES + 1]);
        assert_eq!(receipts.get(id(1, 10, 10)), Receipt::Applied(b"a"));
        receipts.insert(id(1, 13, 12), b"c");
        assert_eq!(receipts.get(id(1, 10, 10)), Receipt::Expired);
        assert_eq!(receipts.get(id(1, 12, 10)), Receipt::Applied(b"b"));
        receipts.forget_up_to(19);
        assert_eq!(receipts.get(id(1, 13, 12)), Receipt::Expired);
        assert_eq!(receipts.get(id(1, 14, 12)), Receipt::Absent);
        assert_eq!(receipts.get(id(2, 20, 20)), Receipt::Applied(b""));
    }

    #[test]
    fn no_limit_makes_an_applied_step_absent() {
        let steps: Vec<_> = (1..1_200).map(|number| id(if number < 600 { number } else { 0 }, number, 0)).collect();
        let mut receipts = Receipts::default();
        for step in &steps {
            receipts.insert(*step, &[7; 100]);
        }
        assert!(steps.iter().all(|step| receipts.get(*step) != Receipt::Absent));
        let encoded = receipts.encode();
        assert!(encoded.len() <= 8 + MAX_TOTAL_RESULT_BYTES + 28 * MAX_SESSIONS + 10 * MAX_SESSION_RECEIPTS);
        assert_eq!(Receipts::decode(encoded.slice(..encoded.len() - 1)), None);
        assert_eq!(Receipts::decode(encoded), Some(receipts));
    }
}
