//! Basic types used by all other modules: ids, keys, time, limits and seeded randomness.
//!
//! This module depends on nothing else in Dunlin. Time and random seeds are supplied by the driver.

mod caller_name;
mod id;
mod id_map;
mod key;
pub mod limits;
mod majority;
mod node_map;
mod prefix;
mod random;
mod shortened;
mod span;
mod tenant;
mod time;
pub mod varint;
mod version;

pub use caller_name::{Grantee, MalformedName, ScopedName};
pub use id::{ClusterId, IdError, NodeId};
pub use id_map::IdMap;
pub use key::{CompactKey, Key, KeyError, Keyspace, PartitionKey};
pub use majority::majority;
pub use node_map::{NodeMap, Nodes};
pub use prefix::{KeyPrefix, PrefixError, PrefixMap};
pub use random::Random;
pub use shortened::shortened_key;
pub use span::{Direction, Span, successor};
pub use tenant::{Shares, Tenant};
pub use time::{HybridTime, Now, Time, WallTime};
pub use version::{ClusterVersion, NodeVersions, VersionError, VersionRange};
