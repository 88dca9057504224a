//! Pages through random listings of the table, and compares them with the model.

use super::draw::{draw_group, draw_key, draw_query};
use super::history::Table;
use super::writer::{draw_value, operation_for};
use crate::checkers::{Position, PossibleStates, RangeQuery, Row, SortedMap, Violation};
use crate::workload::bulk::{ClusterIo, JobError, NodeIo};
use bytes::Bytes;
use dunlin_core::listing::{ListDetail, ListItem, ListPage, ListingMode, Pager};
use dunlin_core::replication::{Failure, InteractiveOperation, Options, OtherWriters, TransactionError};
use dunlin_model::base::Direction;
use dunlin_model::filter::{Filter, Pointer, ValueCondition};
use dunlin_store::{FieldOrder, KeyQuery};
use std::collections::BTreeSet;

/// A listing with more pages than this makes no progress.
const MAX_PAGES: usize = 1_000;

const LIMITS: [usize; 6] = [1, 2, 3, 5, 100, 100];

/// The fractions of the listings that count, and of the strong listings that run in a transaction.
const COUNTS: f64 = 0.15;
const TRANSACTIONS: f64 = 0.1;

struct Reader<'a> {
    node: NodeIo,
    table: &'a Table,
    query: RangeQuery,
    mode: ListingMode,
    options: Options,
}

struct Page {
    rows: Vec<Row>,
    possible: PossibleStates,
}

/// Runs one random listing to its end at a random node. It fails if any of its pages fails.
pub(crate) async fn check_random_listing(cluster: &ClusterIo, table: &Table, options: Options) -> Result<(), JobError> {
    let group = draw_group(cluster);
    let query = draw_query(cluster, group);
    let reader = Reader { node: cluster.connect_to_any()?, table, query, mode: ListingMode::Committed, options };
    if cluster.chance(COUNTS) {
        reader.check_count().await
    } else if reader.node.is_strong_prefix(&reader.query.prefix) && cluster.chance(TRANSACTIONS) {
        let first = table.acknowledged();
        let writers = cluster.pick(&[OtherWriters::Fail, OtherWriters::Wait]);
        match reader.check_transaction(group, writers).await {
            // A writer that has waited too long ends the pause.
            Err(JobError::Failed(Failure::Transaction(TransactionError::Conflict)))
                if writers == OtherWriters::Wait && !table.states_since(first).is_exact() =>
            {
                cluster.count("ranges: pause ended by a writer");
                Ok(())
            }
            result => result,
        }
    } else {
        reader.check_pages().await
    }
}

impl Reader<'_> {
    async fn check_pages(&self) -> Result<(), JobError> {
        let first = self.table.acknowledged();
        let pages = self.read_pages().await?;
        if self.node.lists_snapshots(&self.query.prefix) {
            for (index, Page { rows, possible }) in pages.iter().enumerate() {
                possible.check_snapshot(&self.query, rows, index, pages.len())?;
                self.count("snapshot", possible);
            }
        }
        let rows: Vec<Row> = pages.into_iter().flat_map(|page| page.rows).collect();
        let possible = self.table.states_since(first);
        possible.check_rows(&self.query, &rows)?;
        let features = [
            ("end", !self.query.end.is_empty()),
            ("reverse", self.query.direction == Direction::Descending),
            ("folders", rows.iter().any(|(_, siblings)| siblings.is_empty())),
            ("siblings", rows.iter().any(|(_, siblings)| siblings.len() > 1)),
            ("comparison", !self.query.conditions.is_empty()),
            ("order_by", self.query.orders_by_field),
        ];
        for (feature, is_used) in features {
            if is_used && rows.len() > 1 {
                self.count(feature, &possible);
            }
        }
        Ok(())
    }

    async fn check_count(&self) -> Result<(), JobError> {
        let first = self.table.acknowledged();
        let mut total = 0;
        let mut cursor = None;
        for _ in 0..MAX_PAGES {
            let limit = self.node.cluster().pick(&LIMITS);
            let (count, ListPage { next, .. }) =
                self.pager(ListDetail::Summary, cursor).count(&self.node.page(), limit).await?;
            total += count;
            if next.is_none() {
                let possible = self.table.states_since(first);
                self.count("count", &possible);
                return Ok(possible.check_count(&self.query, total)?);
            }
            cursor = next;
        }
        Err(self.query.violation("the count does not end").into())
    }

    /// Lists in an exclusive transaction, after writes that it later rolls back. All pages must show one state.
    async fn check_transaction(mut self, group: &str, writers: OtherWriters) -> Result<(), JobError> {
        let cluster = self.node.cluster().clone();
        let id = self.node.begin(&self.query.prefix, writers).await?;
        self.mode = ListingMode::Transaction { id, user: String::new() };
        self.node.apply(id, InteractiveOperation::Begin).await?;
        let mut own_writes = SortedMap::new();
        for _ in 0..cluster.pick(&[0, 2, 6]) {
            let key = draw_key(&cluster, group);
            if key.starts_with(&self.query.prefix) {
                let siblings = Vec::from_iter(draw_value(&cluster, self.table));
                self.node.apply(id, InteractiveOperation::Apply(self.node.key(&key), operation_for(&siblings))).await?;
                own_writes.insert(key, siblings);
            }
        }
        let rows: Vec<Row> = self.read_pages().await?.into_iter().flat_map(|page| page.rows).collect();
        self.node.apply(id, InteractiveOperation::Rollback).await?;
        let mut possible = self.table.states_since(self.table.acknowledged());
        self.node.commit(id).await?;
        for state in &mut possible.states {
            state.extend(own_writes.clone());
        }
        self.count("transaction", &possible);
        Ok(possible.check_snapshot(&self.query, &rows, 0, 1)?)
    }

    async fn read_pages(&self) -> Result<Vec<Page>, JobError> {
        let cluster = self.node.cluster();
        let detail = ListDetail::Values;
        let mut pager = self.pager(detail, None);
        let mut pages = Vec::new();
        while pages.len() < MAX_PAGES {
            let limit = cluster.pick(&LIMITS);
            let first = self.table.acknowledged();
            let page = pager.next_page(&self.node.page(), limit).await?;
            pages.push(Page { rows: self.rows_of(&page, limit)?, possible: self.table.states_since(first) });
            if page.next.is_none() {
                return Ok(pages);
            }
            // A stream keeps its pager, and a request with a cursor gets a new one.
            if cluster.chance(0.5) {
                pager = self.pager(detail, page.next);
            }
        }
        Err(self.query.violation("the listing does not end").into())
    }

    fn pager(&self, detail: ListDetail, cursor: Option<Bytes>) -> Pager {
        let RangeQuery { prefix, start, end, direction, delimiter, conditions, orders_by_field } = self.query.clone();
        let mut query = KeyQuery { prefix, from: start, end, direction, delimiter, ..KeyQuery::default() };
        let field = Pointer::try_from("/field".to_owned()).expect("the pointer is valid");
        if !conditions.is_empty() {
            let conditions = conditions.into_iter().map(|(operator, operand)| ValueCondition {
                field: Some(field.clone()),
                operator,
                operand: operand.to_string().parse().expect("a field is valid JSON"),
            });
            query.filter = Some(Filter { value: None, conditions: conditions.collect() }.into());
        }
        if orders_by_field {
            query.order = Some(FieldOrder { field, resume: Bytes::new() });
        }
        if let Some(cursor) = cursor {
            query.resume_at(cursor);
        }
        Pager::new(query, detail, self.mode.clone(), self.options)
    }

    /// Merges the items and the folders of a page.
    fn rows_of(&self, page: &ListPage, limit: usize) -> Result<Vec<Row>, Violation> {
        let Some(items) = page.items.iter().map(|item| self.row_of(item)).collect::<Option<Vec<Row>>>() else {
            return Err(self.query.violation(format!("an item of {page:?} does not match")));
        };
        let folders: Vec<Row> =
            page.folders.iter().map(|name| (Position { field: None, name: name.clone() }, Vec::new())).collect();
        self.query.check_order(&items)?;
        self.query.check_order(&folders)?;
        let rows = [items, folders].concat();
        let names: BTreeSet<&Bytes> = rows.iter().map(|(position, _)| &position.name).collect();
        if rows.len() > limit || names.len() < rows.len() {
            return Err(self.query.violation(format!("{rows:?} repeats a key or exceeds {limit} rows")));
        }
        Ok(self.query.sorted(rows))
    }

    /// Returns `None` if the item has an unknown value, does not match the query, or belongs in a folder.
    fn row_of(&self, item: &ListItem) -> Option<Row> {
        let mut siblings = Vec::new();
        for sibling in &item.values.as_ref()?.siblings {
            siblings.push(self.table.document_of(&sibling.content.value)?);
        }
        let row = self.query.row_of(&Bytes::copy_from_slice(item.key.as_bytes()), &siblings);
        row.filter(|(_, shown)| !shown.is_empty())
    }

    fn count(&self, feature: &str, possible: &PossibleStates) {
        let situation = if possible.is_exact() { "exact" } else { "beside writes" };
        self.node.cluster().count(&format!("ranges: {feature}, {situation}"));
    }
}
