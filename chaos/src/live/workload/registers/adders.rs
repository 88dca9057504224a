//! What the clients of the registers do with sets, now and then.

use super::register::{Quorum, WriteStatus};
use super::set::{self, Set};
use super::view::{ReadError, View};
use super::writers::{Registers, Sent, with_quorum, with_retries};
use crate::live::fleet::Attempt;
use crate::live::outcome::{FailureClass, Observed, Outcome};
use dunlin::client::Request;
use std::collections::BTreeSet;

/// Of the sets in use at the same time one is only asked strictly, the other never.
const QUORUMS: [Quorum; 2] = [Quorum::Strict, Quorum::Sloppy];

/// Additions tried until the next sets take their place: each carries all elements before it.
const ADDITIONS_PER_GENERATION: usize = 600;

impl Registers {
    /// Adds an element to a set; none if a request fails, or no node is up.
    pub(super) async fn add(&self) -> Option<()> {
        let (mark, number, quorum) = self.draw_set()?;
        let read = self.get_set(number, mark.node, quorum).await;
        self.count_read(mark, quorum, &read.result);
        let (mut elements, token) = self.take_set(number, &read).ok()?;
        let element = {
            let additions = &mut self.inner().sets[number].additions;
            additions.push(WriteStatus::Unknown);
            additions.len() - 1
        };
        elements.insert(element);
        // Any node will do for the write, and the first may be gone by now.
        let mark = self.tracker.choose(&mut self.inner().random).unwrap_or(mark);
        let request = Request::put(&self.set_key(number), set::value_of(number, &elements)).context(&token);
        let name = format!("Add {element} to set {number}, {quorum:?}");
        let seen = Observed::of(&self.send(&name, with_quorum(request, "w", quorum), mark.node).await.result);
        let outcome = self.tracker.outcome(mark, seen);
        let inner = &mut *self.inner();
        inner.sets[number].additions[element] = WriteStatus::of(outcome, inner.tick());
        inner.count(quorum, outcome);
        inner.report.additions += u64::from(outcome == Outcome::Acknowledged);
        if let Outcome::Failed(FailureClass::Rejected, _) = outcome {
            inner.violations.push(format!("{name}: answered {seen:?}"));
        }
        (outcome == Outcome::Acknowledged).then_some(())
    }

    fn draw_set(&self) -> Option<(Attempt, usize, Quorum)> {
        let inner = &mut *self.inner();
        let mark = self.tracker.choose(&mut inner.random)?;
        let first = inner.additions_drawn / ADDITIONS_PER_GENERATION * QUORUMS.len();
        inner.additions_drawn += 1;
        inner.sets.resize_with(first + QUORUMS.len(), Set::default);
        let which = inner.random.below(QUORUMS.len() as u64) as usize;
        Some((mark, first + which, QUORUMS[which]))
    }

    async fn get_set(&self, number: usize, node: usize, quorum: Quorum) -> Sent {
        let name = format!("Get {} of set {number}, {quorum:?}", self.inner().tick());
        self.send(&name, with_quorum(Request::get(&self.set_key(number)), "r", quorum), node).await
    }

    /// The elements of all siblings that a read has shown, and the token that covers these; else why there are none.
    fn take_set(&self, number: usize, sent: &Sent) -> Result<(BTreeSet<usize>, String), String> {
        let read = View::of(&sent.result).and_then(|View { values, token }| {
            let elements = set::merged(number, values.iter().map(|(value, _)| value)).map_err(ReadError::Invalid)?;
            Ok((elements, token))
        });
        read.map_err(|unseen| self.inner().record_read_error(&format!("set {number}"), unseen))
    }

    /// Reads every set through every node from all replicas, once they should be equal, and judges it.
    pub(super) async fn read_sets_back(&self) {
        let sets = self.inner().sets.len();
        for (number, node) in (0..sets).flat_map(|number| (0..self.tracker.count()).map(move |node| (number, node))) {
            let read =
                with_retries(|| async { self.take_set(number, &self.get_set(number, node, Quorum::All).await) }).await;
            let inner = &mut *self.inner();
            let set = &mut inner.sets[number];
            set.has_value = read.as_ref().is_ok_and(|(elements, _)| !elements.is_empty());
            let wrong = read.map_or_else(|why| vec![format!("cannot be read: {why}")], |(read, _)| set.check(&read));
            let name = self.tracker.name(node);
            inner.violations.extend(wrong.iter().map(|wrong| format!("set {number} through {name}: {wrong}")));
        }
    }

    pub(super) fn set_key(&self, number: usize) -> Vec<u8> {
        format!("{}set/{number}", self.prefix).into_bytes()
    }
}
