//! Client-side mapping from keys to their primary replicas.

use super::connection::{Client, FetchError};
use super::request::InvalidResponse;
use dunlin_api::Ring;
use dunlin_model::base::Key;
use dunlin_model::ring::{PartitionKeys, Partitioning};
use smallvec::SmallVec;

/// A snapshot of the ring that maps each key to node indexes of a [`Client`].
#[derive(Debug)]
pub struct Placement {
    partitioning: Partitioning,
    partition_keys: PartitionKeys,
    /// Node indexes of each partition's primaries. Primaries that the client has no URL for are left out.
    nodes: Vec<SmallVec<[u16; 4]>>,
}

impl Placement {
    /// Fetches the ring from the node with index `node`. `names` lists the client's nodes in URL order, with an empty
    /// string for an unknown name.
    pub async fn fetch(client: &Client, node: usize, names: &[String]) -> Result<Placement, FetchError> {
        let ring: Ring = client.fetch(node, "/cluster/ring").await?;
        let partitions = u32::try_from(ring.partitions.len()).unwrap_or(u32::MAX);
        let partitioning = Partitioning::new(partitions)
            .map_err(|_| FetchError::Invalid("/cluster/ring".into(), InvalidResponse::Field("partitions")))?;
        let index = |primary: &String| names.iter().position(|name| name == primary);
        let index = |primary| index(primary).and_then(|at| u16::try_from(at).ok());
        let nodes = ring.partitions.iter().map(|row| row.primaries.iter().filter_map(index).collect());
        Ok(Placement { partitioning, partition_keys: PartitionKeys::new(ring.partition_keys), nodes: nodes.collect() })
    }

    /// Returns whether all keys with `prefix` share a partition key, and so have the primaries of `prefix` itself.
    pub(super) fn is_in_one_partition(&self, prefix: &[u8]) -> bool {
        self.partition_keys.of(prefix, self.partitioning).is_some()
    }

    /// Returns the node indexes of the key's primaries, in preference order.
    pub fn primaries(&self, key: &[u8]) -> impl Iterator<Item = usize> {
        let key = Key::new(key).ok().map(|key| self.partition_keys.place(key, self.partitioning));
        let partition = key.map(|key| self.partitioning.of(&key).0 as usize);
        let nodes = partition.and_then(|partition| self.nodes.get(partition));
        nodes.into_iter().flatten().map(|node| usize::from(*node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_model::ring::PartitionRule;

    #[test]
    fn key_maps_to_the_primaries_of_its_partition() {
        let partitioning = Partitioning::new(8).unwrap();
        let partition_keys = PartitionKeys::new(vec![PartitionRule { prefix: "chat/".parse().unwrap(), segments: 1 }]);
        let placement =
            Placement { partitioning, partition_keys, nodes: (0..8).map(|at| [at, 9].into_iter().collect()).collect() };
        for number in 0..64_u32 {
            let key = Key::new(number.to_le_bytes()).unwrap();
            let partition = partitioning.of(&key).0 as usize;
            assert_eq!(placement.primaries(key.as_bytes()).collect::<Vec<_>>(), [partition, 9]);
            assert!(placement.primaries(format!("chat/r/{number}").as_bytes()).eq(placement.primaries(b"chat/r")));
        }
        assert!(placement.is_in_one_partition(b"chat/r/") && !placement.is_in_one_partition(b"chat/r"));
        assert_eq!(placement.primaries(b"").count(), 0, "an empty key is invalid");
    }
}
