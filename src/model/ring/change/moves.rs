//! The data transfers of a layout change.

use crate::base::NodeId;
use crate::ring::{Layout, PartitionId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One copy that a node must receive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Move {
    /// The partition to copy.
    pub partition: PartitionId,
    /// The receiving node.
    pub node: NodeId,
}

/// Returns the copies that are in `to` but not in `from`, sorted by partition.
pub fn moves(from: &Layout, to: &Layout) -> Vec<Move> {
    let gained = |partition| {
        let gainers = to.primaries(partition).iter().filter(move |&&node| !from.is_primary(partition, node));
        gainers.map(move |&node| Move { partition, node })
    };
    to.partitioning.all().flat_map(gained).collect()
}

/// Whether the data transfers of layout changes may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum TransferMode {
    /// Transfers run.
    #[default]
    Running,
    /// An operator has paused transfers. Client requests are unaffected.
    Paused,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::layout::testing::{layout, nodes};

    #[test]
    fn new_node_receives_exactly_its_partitions() {
        let all = nodes(4);
        let three = layout(64, 3, all[..3].to_vec());
        let four = three.change(all.clone(), 3).unwrap();
        let newcomer = all[3].id;
        let owned: Vec<Move> =
            four.partitions_of(newcomer).map(|partition| Move { partition, node: newcomer }).collect();
        assert_eq!(moves(&three, &four), owned);
        assert_eq!(owned.len(), 48);
    }
}
