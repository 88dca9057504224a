//! Draws keys, fields and queries from small sets, so that they often meet at their bounds.

use crate::checkers::{Field, RangeQuery};
use crate::workload::bulk::ClusterIo;
use bytes::Bytes;
use dunlin_model::base::Direction;
use dunlin_model::filter::Operator;

/// The namespace of the table. The next segment of a key is its *group*, which may be a partition key.
pub(crate) const TABLE_PREFIX: &str = "table/";

/// The prefix of the group that has the most keys.
pub(crate) const FIRST_GROUP: &str = "table/a/";

/// The ends of the keys. `.` and `0` are the neighbors of `/`.
const NAMES: [&[u8]; 16] = [
    b"",
    b"\0",
    b"/",
    b"d",
    b"d\0",
    b"d.",
    b"d/",
    b"d//x",
    b"d/x",
    b"d/x/y",
    b"d/\xff",
    b"d0",
    b"e/x",
    b"e/y",
    b"\xff",
    b"\xff\xff",
];

/// Returns the prefix of a group.
pub(super) fn draw_group(cluster: &ClusterIo) -> &'static str {
    cluster.pick(&[FIRST_GROUP, FIRST_GROUP, FIRST_GROUP, "table/a0/", "table/b/"])
}

pub(crate) fn draw_key(cluster: &ClusterIo, group: &str) -> Bytes {
    [group.as_bytes(), cluster.pick(&NAMES)].concat().into()
}

pub(super) fn draw_field(cluster: &ClusterIo) -> Option<Field> {
    if cluster.chance(0.1) {
        None
    } else if cluster.chance(0.1) {
        Some(cluster.pick(&[None, Some(false), Some(true)]).map_or(Field::Null, Field::Bool))
    } else {
        Some(draw_comparable(cluster))
    }
}

fn draw_comparable(cluster: &ClusterIo) -> Field {
    if cluster.chance(0.6) {
        // The last two are equal as floating-point numbers.
        return Field::Number(cluster.pick(&[-100, -15, -10, 0, 1, 10, 15, 20, 100, i64::MAX - 1, i64::MAX]));
    }
    draw_text(cluster)
}

fn draw_text(cluster: &ClusterIo) -> Field {
    // An index truncates strings of more than 127 bytes.
    Field::Text("a".repeat(cluster.pick(&[0, 1, 1, 127])) + cluster.pick(&["", "", "\0", "b", "é"]))
}

/// Draws a query for some keys of `group`, or for several groups.
pub(super) fn draw_query(cluster: &ClusterIo, group: &'static str) -> RangeQuery {
    let prefix = if cluster.chance(0.3) {
        cluster.pick(&["", TABLE_PREFIX, TABLE_PREFIX, "table/a"]).into()
    } else if cluster.chance(0.2) {
        [group.as_bytes(), cluster.pick::<&[u8]>(&[b"d", b"d/", b"\xff"])].concat().into()
    } else {
        group.into()
    };
    let bound = || if cluster.chance(0.3) { draw_key(cluster, group) } else { Bytes::new() };
    let orders_by_field = cluster.chance(0.3);
    let delimiter = if orders_by_field { "" } else { cluster.pick(&["", "", "", "/", "/", "/x"]) };
    RangeQuery {
        prefix,
        start: bound(),
        end: bound(),
        direction: cluster.pick(&[Direction::Ascending, Direction::Descending]),
        delimiter: delimiter.into(),
        conditions: (0..cluster.pick(&[0, 0, 0, 1, 1, 2])).map(|_| draw_condition(cluster)).collect(),
        orders_by_field,
    }
}

fn draw_condition(cluster: &ClusterIo) -> (Operator, Field) {
    use Operator::{Eq, Ge, Gt, Le, Lt, Ne, StartsWith};
    match cluster.pick(&[Eq, Ne, Lt, Le, Gt, Ge, StartsWith]) {
        StartsWith => (StartsWith, draw_text(cluster)),
        operator => (operator, draw_comparable(cluster)),
    }
}
