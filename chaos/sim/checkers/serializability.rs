//! Strict serializability of strong keys, checked from client histories alone. A single read or write is a transaction
//! of one operation, so this includes linearizability.
//!
//! The search is that of Wing and Gong ("Testing and Verifying Concurrent Objects", 1993), with memoization as in Lowe
//! ("Testing for Linearizability", 2017). Every written value is unique.

use super::violation::{Property, Violation};
use dunlin_model::base::Time;
use std::collections::{BTreeMap, BTreeSet};

/// The search gives up after this many states, which is reported as a violation.
const MAX_STATES: usize = 500_000;

/// The state of a key: the id of its value, or `None` if it has none.
pub type ValueId = Option<u64>;

/// One transaction as its client observed it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ObservedTransaction {
    /// When the client sent the request.
    pub start: Time,
    /// When the client received the response, or `None` if the outcome is unknown.
    pub end: Option<Time>,
    /// The values that the keys, given by index, had before the transaction.
    pub reads: Vec<(usize, ValueId)>,
    /// The values that the keys have afterwards, each with its revision if the response reported one.
    pub writes: Vec<(usize, ValueId, Option<u64>)>,
}

/// The requests of all clients on a set of strong keys, which start without values.
#[derive(Debug, Clone, Default)]
pub struct StrongHistory {
    /// The transactions that took effect or may have. Refused transactions are omitted.
    pub transactions: Vec<ObservedTransaction>,
    /// The values with a TTL, each with the earliest time at which it may vanish. It must never return.
    pub expiring: BTreeMap<u64, Time>,
}

/// The loss of a majority of the nodes, at which each key may return to an earlier value.
#[derive(Debug, Clone)]
pub struct MajorityLoss {
    /// The time of the loss.
    pub at: Time,
    /// The values with which each key may continue.
    pub recoverable: BTreeMap<usize, BTreeSet<ValueId>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
struct KeyState {
    value: ValueId,
    revision: u64,
    /// The number of deletes with an unknown outcome that the search has assumed to have taken effect.
    unknown_deletes: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    /// The indices of the transactions that are not ordered yet are `skipped` and all from `next` on.
    skipped: Vec<usize>,
    next: usize,
    keys: BTreeMap<usize, KeyState>,
}

struct Search<'a> {
    /// The transactions that must be ordered, sorted by start, each with the time by which it took effect.
    required: Vec<(&'a ObservedTransaction, Time)>,
    /// The key and start of each delete that may or may not have taken effect.
    unknown_deletes: Vec<(usize, Time)>,
    expiring: &'a BTreeMap<u64, Time>,
    /// The values with which each key may start. Other keys start without a value.
    initial: BTreeMap<usize, BTreeSet<ValueId>>,
}

/// Checks that some order of the transactions respects real time, explains every read, and has increasing revisions.
pub fn check_serializable(history: &StrongHistory) -> Option<Violation> {
    find_order(&Search::new(history))
}

/// Checks the histories before and after `loss` separately. A transaction that was unfinished then may apply in part.
pub fn check_serializable_around(history: &StrongHistory, loss: &MajorityLoss) -> Option<Violation> {
    let mut before = StrongHistory { transactions: Vec::new(), expiring: history.expiring.clone() };
    let mut after = before.clone();
    for transaction in history.transactions.iter().cloned() {
        if transaction.start > loss.at {
            after.transactions.push(transaction);
        } else {
            let end = transaction.end.filter(|end| *end <= loss.at);
            before.transactions.push(ObservedTransaction { end, ..transaction });
        }
    }
    for (transaction, effect_time) in before.transactions.iter().zip(latest_effect_times(&before.transactions)) {
        if effect_time.is_some() {
            continue;
        }
        for (key, value, _) in &transaction.writes {
            let writes = vec![(*key, *value, None)];
            after.transactions.push(ObservedTransaction { start: loss.at, end: None, reads: Vec::new(), writes });
        }
    }
    if let Some(violation) = check_serializable(&before) {
        return Some(violation);
    }
    let violation = find_order(&Search { initial: loss.recoverable.clone(), ..Search::new(&after) })?;
    Some(Violation::new(violation.property, format!("after {loss:?}, {}", violation.detail)))
}

fn find_order(search: &Search<'_>) -> Option<Violation> {
    let mut stack = vec![State { skipped: Vec::new(), next: 0, keys: BTreeMap::new() }];
    let mut seen = BTreeSet::new();
    let mut furthest = stack[0].clone();
    while let Some(state) = stack.pop() {
        let ordered = |state: &State| state.next - state.skipped.len();
        if ordered(&state) == search.required.len() {
            return None;
        }
        if ordered(&state) > ordered(&furthest) {
            furthest = state.clone();
        }
        if seen.len() > MAX_STATES {
            return Some(Violation::new(Property::BoundedWork, "the history is too complex to check".into()));
        }
        let successors = search.successors(&state).into_iter().rev();
        stack.extend(successors.filter(|successor| seen.insert(successor.clone())));
    }
    let stuck: Vec<_> = search.candidates(&furthest).into_iter().map(|index| search.required[index].0).collect();
    let detail = format!("no order explains the history; with the keys at {:?}, none of {stuck:?} fits", furthest.keys);
    Some(Violation::new(Property::Serializability, detail))
}

/// Returns the time by which each transaction took effect, or `None` if it may not have. A transaction with an unknown
/// outcome took effect before any transaction that read one of its values and took effect itself.
fn latest_effect_times(transactions: &[ObservedTransaction]) -> Vec<Option<Time>> {
    let mut writers = BTreeMap::new();
    for (index, transaction) in transactions.iter().enumerate().filter(|(_, transaction)| transaction.end.is_none()) {
        writers.extend(transaction.writes.iter().filter_map(|(_, value, _)| Some(((*value)?, index))));
    }
    let mut times: Vec<_> = transactions.iter().map(|transaction| transaction.end).collect();
    let mut readers: Vec<_> = times.iter().enumerate().filter_map(|(index, time)| Some((index, (*time)?))).collect();
    while let Some((reader, time)) = readers.pop() {
        for writer in transactions[reader].reads.iter().filter_map(|(_, value)| writers.get(value.as_ref()?)) {
            if times[*writer].is_none_or(|known| time < known) {
                times[*writer] = Some(time);
                readers.push((*writer, time));
            }
        }
    }
    times
}

impl<'a> Search<'a> {
    /// The puts of a transaction that may not have taken effect can be ignored, because nothing depends on them.
    fn new(history: &'a StrongHistory) -> Self {
        let mut required = Vec::new();
        let mut unknown_deletes = Vec::new();
        for (transaction, end) in history.transactions.iter().zip(latest_effect_times(&history.transactions)) {
            match end {
                Some(end) => required.push((transaction, end)),
                None => {
                    // A put with a TTL also removes the previous value, even if it expires before any read.
                    let removes = |value: &ValueId| value.is_none_or(|value| history.expiring.contains_key(&value));
                    let deletes = transaction.writes.iter().filter(|(_, value, _)| removes(value));
                    unknown_deletes.extend(deletes.map(|(key, ..)| (*key, transaction.start)));
                }
            }
        }
        required.sort_by_key(|(transaction, _)| transaction.start);
        Self { required, unknown_deletes, expiring: &history.expiring, initial: BTreeMap::new() }
    }

    /// Returns the transactions that may come next: those that started before any unordered one had ended.
    fn candidates(&self, state: &State) -> Vec<usize> {
        let mut first_end = Time::NEVER;
        let mut candidates = Vec::new();
        for index in state.skipped.iter().copied().chain(state.next..self.required.len()) {
            let (transaction, end) = self.required[index];
            if transaction.start > first_end {
                break;
            }
            first_end = first_end.min(end);
            candidates.push(index);
        }
        candidates.retain(|index| self.required[*index].0.start <= first_end);
        candidates
    }

    /// Returns the states that the search must try after `state`.
    fn successors(&self, state: &State) -> Vec<State> {
        let mut successors = Vec::new();
        for index in self.candidates(state) {
            let Some(successor) = self.apply(state, index) else { continue };
            // No transaction depends on this read. If any order exists, then one exists in which the read comes next.
            if self.required[index].0.writes.is_empty() && successor.keys == state.keys {
                return vec![successor];
            }
            successors.push(successor);
        }
        successors
    }

    /// Returns `read` if the key may start with it, and otherwise the initial value that may expire first.
    fn initial_value(&self, key: usize, read: ValueId) -> ValueId {
        let values = self.initial.get(&key)?;
        if values.contains(&read) {
            return read;
        }
        values.iter().flatten().copied().min_by_key(|value| self.expiring.get(value).unwrap_or(&Time::NEVER))
    }

    /// Returns the state after a transaction, or `None` if the transaction contradicts `state`.
    fn apply(&self, state: &State, index: usize) -> Option<State> {
        let (transaction, end) = self.required[index];
        let mut next = state.clone();
        for (key, expected) in &transaction.reads {
            let current = next
                .keys
                .entry(*key)
                .or_insert_with(|| KeyState { value: self.initial_value(*key, *expected), ..KeyState::default() });
            if expected.is_none()
                && let Some(value) = current.value.take()
                && self.expiring.get(&value).is_none_or(|at| *at > end)
            {
                current.unknown_deletes += 1;
                let possible = self.unknown_deletes.iter().filter(|(other, start)| other == key && *start <= end);
                if current.unknown_deletes > possible.count() {
                    return None;
                }
            }
            if current.value != *expected {
                return None;
            }
        }
        for (key, value, revision) in &transaction.writes {
            let current = next.keys.entry(*key).or_default();
            if revision.is_some_and(|revision| revision <= current.revision) {
                return None;
            }
            current.value = *value;
            current.revision = revision.unwrap_or(current.revision);
        }
        next.skipped.extend(next.next..index);
        next.skipped.retain(|other| *other != index);
        next.next = next.next.max(index + 1);
        Some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Entries<'a> = &'a [(usize, ValueId)];

    fn transaction(start: u64, end: Option<u64>, reads: Entries<'_>, writes: Entries<'_>) -> ObservedTransaction {
        let writes = writes.iter().map(|(key, value)| (*key, *value, None)).collect();
        ObservedTransaction { start: Time(start), end: end.map(Time), reads: reads.to_vec(), writes }
    }

    fn put(start: u64, end: Option<u64>, value: ValueId) -> ObservedTransaction {
        transaction(start, end, &[], &[(0, value)])
    }

    fn get(start: u64, value: ValueId) -> ObservedTransaction {
        transaction(start, Some(start + 1), &[(0, value)], &[])
    }

    fn passes(transactions: &[ObservedTransaction]) -> bool {
        check_serializable(&StrongHistory { transactions: transactions.to_vec(), expiring: [(9, Time(0))].into() })
            .is_none()
    }

    #[test]
    fn read_must_see_the_latest_completed_write() {
        assert!(passes(&[put(0, Some(1), Some(1)), put(2, Some(10), Some(2)), get(4, Some(1)), get(6, Some(2))]));
        assert!(!passes(&[put(0, Some(1), Some(1)), put(2, Some(3), Some(2)), get(4, Some(1))]));
        assert!(!passes(&[put(0, Some(1), Some(1)), put(2, Some(10), Some(2)), get(4, Some(2)), get(6, Some(1))]));
        assert!(!passes(&[put(0, Some(1), Some(1)), get(2, None)]));
        assert!(!passes(&[get(0, Some(1))]), "the write of this value was refused");
    }

    #[test]
    fn write_with_an_unknown_outcome_takes_effect_at_most_once() {
        assert!(passes(&[put(0, None, Some(1)), put(2, Some(3), Some(2)), get(4, Some(2)), get(6, Some(1))]));
        assert!(!passes(&[put(0, None, Some(1)), get(2, Some(1)), put(4, Some(5), Some(2)), get(6, Some(1))]));
        let delete_then_put = [put(0, None, None), put(2, Some(3), Some(1)), get(4, None), put(6, Some(7), Some(2))];
        assert!(passes(&delete_then_put));
        assert!(!passes(&[delete_then_put.as_slice(), &[get(8, None)]].concat()));
    }

    #[test]
    fn read_proves_a_chain_of_transactions_with_unknown_outcomes() {
        let replace = transaction(2, None, &[(0, Some(1))], &[(0, Some(2))]);
        assert!(passes(&[put(0, None, Some(1)), replace.clone(), get(4, Some(2))]));
        assert!(!passes(&[put(6, None, Some(1)), replace, get(4, Some(2))]));
    }

    #[test]
    fn concurrent_reads_do_not_multiply_the_states() {
        let mut transactions = vec![put(0, Some(1), Some(1)), put(2, Some(100), Some(2))];
        transactions.extend((3..40).map(|start| transaction(start, Some(100), &[(0, Some(1))], &[])));
        assert!(passes(&transactions));

        transactions.push(get(101, Some(1)));
        let violation = check_serializable(&StrongHistory { transactions, ..StrongHistory::default() });
        assert_eq!(violation.map(|violation| violation.property), Some(Property::Serializability));
    }

    #[test]
    fn read_of_an_expiry_may_follow_a_later_read_of_the_value() {
        let absent = transaction(2, Some(9), &[(0, None)], &[]);
        assert!(passes(&[put(0, Some(1), Some(9)), absent, get(4, Some(9))]));
    }

    #[test]
    fn expired_value_never_returns() {
        assert!(passes(&[put(0, Some(1), Some(9)), get(2, Some(9)), get(4, None)]));
        assert!(!passes(&[put(0, Some(1), Some(9)), get(2, None), get(4, Some(9))]));
    }

    #[test]
    fn write_skew_and_partial_transactions_are_rejected() {
        let both_absent = [(0, None), (1, None)];
        let skew = [0, 1].map(|key| transaction(0, Some(9), &both_absent, &[(key, Some(key as u64))]));
        assert!(!passes(&skew));
        let write = transaction(0, Some(9), &[], &[(0, Some(1)), (1, Some(2))]);
        assert!(!passes(&[write, transaction(1, Some(2), &[(0, Some(1)), (1, None)], &[])]));
    }

    #[test]
    fn key_continues_with_one_recoverable_value_after_a_majority_is_lost() {
        let loss = MajorityLoss { at: Time(10), recoverable: [(0, [Some(2), Some(3)].into())].into() };
        let passes = |first, second| {
            let mut transactions = vec![get(11, first), get(13, second)];
            transactions.extend([1, 2, 3].map(|value| put(2 * value, Some(2 * value + 1), Some(value))));
            check_serializable_around(&StrongHistory { transactions, ..StrongHistory::default() }, &loss).is_none()
        };
        assert!(passes(Some(2), Some(2)) && passes(Some(3), Some(3)));
        assert!(!passes(Some(1), Some(1)) && !passes(None, None));
        assert!(!passes(Some(2), Some(3)), "a write that was given up must not return");
    }

    #[test]
    fn revisions_must_increase() {
        let write = |start, revision| ObservedTransaction {
            writes: vec![(0, Some(start), Some(revision))],
            ..put(start, Some(start + 1), None)
        };
        assert!(passes(&[write(0, 4), write(2, 7)]));
        assert!(!passes(&[write(0, 4), write(2, 4)]));
    }
}
