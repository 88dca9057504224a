//! Dots, which identify writes, and the actors that allocate them.

use crate::base::limits::MAX_EPOCH;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Number of random low bits in an actor. The epoch occupies the remaining high bits.
const RANDOM_BITS: u32 = 44;

/// The identity under which a store allocates dots.
///
/// A node switches to a new actor at every start (unique-dot rule), after corruption, and in each actor GC round.
/// The high 20 bits are the *epoch* of the node's newest layout when the actor was created. The low 44 bits are random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Actor(pub u64);

impl Actor {
    /// A pseudo-actor whose counter encodes the GC watermark of a [`super::DotSet`]. No write uses it.
    pub const GC_WATERMARK: Actor = Actor(0);

    /// The actor of all writes to strong keys. Its counters are the revisions of a partition's register. It is in the
    /// highest epoch, so actor GC never collects it.
    pub const STRONG: Actor = Actor(u64::MAX);

    /// A pseudo-actor for the buffered writes of an interactive transaction. Its dots are never stored.
    pub const UNCOMMITTED: Actor = Actor(u64::MAX - 1);

    /// Creates an actor of `epoch` from the low bits of `random`.
    pub fn from_random(epoch: u64, random: u64) -> Actor {
        let low = random & ((1 << RANDOM_BITS) - 1);
        Actor(epoch.min(MAX_EPOCH) << RANDOM_BITS | low.max(1))
    }

    /// Returns the actor that replaces this one when actor GC starts `epoch`. The result is deterministic, so peers can
    /// distinguish this rotation from one caused by data loss.
    pub fn successor(self, epoch: u64) -> Actor {
        Actor::from_random(epoch, xxhash_rust::xxh3::xxh3_64_with_seed(&self.0.to_le_bytes(), epoch))
    }

    /// Returns this actor moved to the highest epoch, which is never collected. Used when the current epoch is unknown.
    pub fn provisional(self) -> Actor {
        Actor::from_random(MAX_EPOCH, self.0)
    }

    /// Returns whether this actor is in the highest epoch. See [`Self::provisional`].
    pub fn is_provisional(self) -> bool {
        self.epoch() == MAX_EPOCH
    }

    /// Returns a bound that is below all actors of `epoch` and above all older ones.
    pub fn before_epoch(epoch: u64) -> Actor {
        Actor(epoch.min(MAX_EPOCH) << RANDOM_BITS)
    }

    /// Returns the actor's epoch.
    pub fn epoch(self) -> u64 {
        self.0 >> RANDOM_BITS
    }
}

/// The id of one write. It is unique within its partition and is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// The actor that coordinated the write.
    pub actor: Actor,
    /// The write's sequence number for this actor and partition, counting from 1 without gaps.
    pub counter: u64,
}

impl fmt::Debug for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a{:x}", self.0)
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}:{}", self.actor, self.counter)
    }
}

impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.actor, self.counter)
    }
}
