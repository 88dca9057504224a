//! A model of listings and queries on a sorted map. It shares no code with the implementation.

use super::violation::{Property, Violation};
use bytes::Bytes;
use dunlin_model::base::Direction;
use dunlin_model::filter::Operator;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem::discriminant;

/// A JSON scalar. The derived order is that of `order_by`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Field {
    Null,
    Bool(bool),
    /// A number, in tenths.
    Number(i64),
    Text(String),
}

/// A JSON object with a unique id. Queries examine its member `field`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Document {
    pub(crate) id: usize,
    pub(crate) field: Option<Field>,
}

/// The siblings of each key, newest first. A key without siblings is absent.
pub(crate) type SortedMap = BTreeMap<Bytes, Vec<Document>>;

/// The parameters of a listing. An empty `end` or `delimiter` means that there is none.
#[derive(Debug, Clone, Default)]
pub(crate) struct RangeQuery {
    pub(crate) prefix: Bytes,
    pub(crate) start: Bytes,
    pub(crate) end: Bytes,
    pub(crate) direction: Direction,
    pub(crate) delimiter: Bytes,
    pub(crate) conditions: Vec<(Operator, Field)>,
    pub(crate) orders_by_field: bool,
}

/// The place of a key or a folder in an ascending listing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) field: Option<Field>,
    pub(crate) name: Bytes,
}

/// A listed key with its siblings, or a folder without any.
pub(crate) type Row = (Position, Vec<Document>);

/// The contents that a map may have had during a request.
#[derive(Debug, Clone, Default)]
pub(crate) struct PossibleStates {
    /// The last state that was acknowledged before the request, and all later ones.
    pub(crate) states: Vec<SortedMap>,
    /// The eventual puts with an unknown outcome. Each may become a sibling at any time.
    pub(crate) unknown_puts: Vec<(Bytes, Document)>,
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Field::Null => f.write_str("null"),
            Field::Bool(value) => write!(f, "{value}"),
            Field::Number(tenths) if tenths % 10 == 0 => write!(f, "{}", tenths / 10),
            Field::Number(tenths) => write!(f, "{tenths}e-1"),
            Field::Text(text) => write!(f, "\"{}\"", text.replace('\0', "\\u0000")),
        }
    }
}

impl Document {
    pub(crate) fn to_json(&self) -> Bytes {
        match &self.field {
            Some(field) => format!(r#"{{"id":{},"field":{field}}}"#, self.id).into(),
            None => format!(r#"{{"id":{}}}"#, self.id).into(),
        }
    }

    fn satisfies(&self, operator: Operator, operand: &Field) -> bool {
        let Some(field) = &self.field else { return false };
        match (operator, field, operand) {
            _ if discriminant(field) != discriminant(operand) => false,
            (Operator::Eq, ..) => field == operand,
            (Operator::Ne, ..) => field != operand,
            (Operator::Lt, ..) => field < operand,
            (Operator::Le, ..) => field <= operand,
            (Operator::Gt, ..) => field > operand,
            (Operator::Ge, ..) => field >= operand,
            (Operator::StartsWith, Field::Text(text), Field::Text(start)) => text.starts_with(start),
            _ => panic!("the model lacks {operator:?} for {operand}"),
        }
    }
}

impl RangeQuery {
    /// Returns the row that a key contributes to the listing, if any.
    pub(crate) fn row_of(&self, key: &Bytes, siblings: &[Document]) -> Option<Row> {
        if !key.starts_with(&self.prefix) || *key < self.start || (!self.end.is_empty() && *key >= self.end) {
            return None;
        }
        let mut matching = siblings
            .iter()
            .filter(|sibling| self.conditions.iter().all(|(operator, operand)| sibling.satisfies(*operator, operand)));
        if self.orders_by_field {
            let field = matching.find_map(|sibling| sibling.field.clone())?;
            return Some((Position { field: Some(field), name: key.clone() }, siblings.to_vec()));
        }
        matching.next()?;
        for length in self.prefix.len()..=key.len() {
            if !self.delimiter.is_empty() && key[self.prefix.len()..length].ends_with(&self.delimiter) {
                return Some((Position { field: None, name: key.slice(..length) }, Vec::new()));
            }
        }
        Some((Position { field: None, name: key.clone() }, siblings.to_vec()))
    }

    /// Returns the whole listing of `map`.
    pub(crate) fn evaluate(&self, map: &SortedMap) -> Vec<Row> {
        self.sorted(map.iter().filter_map(|(key, siblings)| self.row_of(key, siblings)))
    }

    /// Returns one row per position, in the direction of the listing.
    pub(crate) fn sorted(&self, rows: impl IntoIterator<Item = Row>) -> Vec<Row> {
        let ascending = BTreeMap::from_iter(rows).into_iter();
        match self.direction {
            Direction::Ascending => ascending.collect(),
            Direction::Descending => ascending.rev().collect(),
        }
    }

    /// Checks that `rows` are in order, and that no position occurs twice.
    pub(crate) fn check_order(&self, rows: &[Row]) -> Result<(), Violation> {
        if self.sorted(rows.to_vec()) != rows {
            return Err(self.violation(format!("{rows:?} is not in order")));
        }
        Ok(())
    }

    pub(crate) fn violation(&self, detail: impl fmt::Display) -> Violation {
        Violation::new(Property::SortedMap, format!("{detail}, in a listing of {self:?}"))
    }
}

impl PossibleStates {
    /// Returns whether each listing has only one correct result.
    pub(crate) fn is_exact(&self) -> bool {
        self.states.len() == 1 && self.unknown_puts.is_empty()
    }

    /// Checks the rows of all pages of a listing. Each key may be from a different state.
    pub(crate) fn check_rows(&self, query: &RangeQuery, rows: &[Row]) -> Result<(), Violation> {
        let first = query.evaluate(&self.states[0]);
        if self.is_exact() && rows != first {
            return Err(query.violation(format!("expected {first:?}, but got {rows:?}")));
        }
        query.check_order(rows)?;
        let allowed = self.allowed(query);
        for (position, siblings) in rows {
            let is_possible = |sibling| self.versions_of(&position.name).concat().contains(sibling);
            if !allowed.contains(position) || !siblings.iter().all(is_possible) {
                return Err(query.violation(format!("{position:?} with {siblings:?} did not exist")));
            }
        }
        for position in self.required(query) {
            if !rows.iter().any(|(listed, _)| *listed == position) {
                let versions = self.versions_of(&position.name);
                return Err(query.violation(format!("{position:?} with {versions:?} is missing from {rows:?}")));
            }
        }
        Ok(())
    }

    /// Checks the sum of the counts of all pages of a listing.
    pub(crate) fn check_count(&self, query: &RangeQuery, count: usize) -> Result<(), Violation> {
        let expected = self.required(query).len()..=self.allowed(query).len();
        if !expected.contains(&count) {
            return Err(query.violation(format!("the count {count} is not in {expected:?}")));
        }
        Ok(())
    }

    /// Checks that the page with this `index` among `pages` is a contiguous part of the listing of one state.
    pub(crate) fn check_snapshot(
        &self,
        query: &RangeQuery,
        page: &[Row],
        index: usize,
        pages: usize,
    ) -> Result<(), Violation> {
        for state in &self.states {
            let rows = query.evaluate(state);
            let last_offset = if index == 0 { 0 } else { rows.len() };
            for offset in 0..=last_offset {
                let rest = &rows[offset..];
                if rest == page || (index + 1 < pages && rest.starts_with(page)) {
                    return Ok(());
                }
            }
        }
        Err(query.violation(format!("page {index} of {pages} is not a snapshot: {page:?}")))
    }

    /// Returns the siblings of `key` in each state, and each of its unknown puts.
    fn versions_of(&self, key: &Bytes) -> Vec<Vec<Document>> {
        let known = self.states.iter().map(|state| state.get(key).cloned().unwrap_or_default());
        let unknown = self.unknown_puts.iter().filter(|(other, _)| other == key);
        let mut versions: Vec<_> = known.chain(unknown.map(|(_, document)| vec![document.clone()])).collect();
        versions.dedup();
        versions
    }

    /// Returns the possible positions of each key. `None` means that the key may be omitted.
    fn positions(&self, query: &RangeQuery) -> Vec<BTreeSet<Option<Position>>> {
        let keys: BTreeSet<&Bytes> = self.states.iter().flat_map(SortedMap::keys).collect();
        let positions_of =
            |key| self.versions_of(key).iter().map(|siblings| Some(query.row_of(key, siblings)?.0)).collect();
        keys.into_iter().map(positions_of).collect()
    }

    fn allowed(&self, query: &RangeQuery) -> BTreeSet<Position> {
        self.positions(query).into_iter().flatten().flatten().collect()
    }

    /// Returns the positions that some key has had all the time.
    fn required(&self, query: &RangeQuery) -> BTreeSet<Position> {
        self.positions(query).into_iter().filter(|positions| positions.len() == 1).flatten().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later keys have lower fields.
    fn map(keys: &'static str) -> SortedMap {
        let document = |key: &str| Document { id: 0, field: Some(Field::Number(-i64::from(key.as_bytes()[0]))) };
        keys.split_whitespace().map(|key| (key.into(), vec![document(key)])).collect()
    }

    fn rows(keys: &'static str) -> Vec<Row> {
        keys.split_whitespace().flat_map(|key| RangeQuery::default().evaluate(&map(key))).collect()
    }

    #[test]
    fn model_applies_bounds_folders_conditions_and_order() {
        let names = |query: RangeQuery| {
            Vec::from_iter(query.evaluate(&map("a b/1 b/2 c")).into_iter().map(|(position, _)| position.name))
        };
        let all = RangeQuery::default;
        assert_eq!(names(RangeQuery { start: "b/1".into(), end: "c".into(), ..all() }), ["b/1", "b/2"]);
        let direction = Direction::Descending;
        assert_eq!(names(RangeQuery { delimiter: "/".into(), direction, ..all() }), ["c", "b/", "a"]);
        let conditions = vec![(Operator::Lt, Field::Number(-97))];
        assert_eq!(names(RangeQuery { conditions, orders_by_field: true, ..all() }), ["c", "b/1", "b/2"]);
    }

    #[test]
    fn listing_may_mix_states_but_a_snapshot_may_not() {
        let possible = PossibleStates { states: vec![map("a b"), map("b c")], unknown_puts: Vec::new() };
        let query = RangeQuery::default();
        for mixed in ["b", "a b c"] {
            assert_eq!(possible.check_rows(&query, &rows(mixed)), Ok(()));
            assert!(possible.check_snapshot(&query, &rows(mixed), 0, 1).is_err(), "{mixed}");
        }
        assert_eq!(possible.check_snapshot(&query, &rows("b"), 0, 2), Ok(()));
        for wrong in ["a c", "b a", "b b", "b d"] {
            assert!(possible.check_rows(&query, &rows(wrong)).is_err(), "{wrong}");
        }
        assert_eq!([0, 1, 3, 4].map(|count| possible.check_count(&query, count).is_ok()), [false, true, true, false]);
    }
}
