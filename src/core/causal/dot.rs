//! One write, named for ever.

use crate::base::limits::MAX_EPOCH;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Bits of an actor that are random; its epoch is above them.
const RANDOM_BITS: u32 = 44;

/// Whoever hands out dots: drawn whenever a store opens anew (PROTOCOL R9), or when an older epoch is sealed. Not a node:
/// a node that has forgotten anything goes on under a new actor.
///
/// The high 20 bits are the *epoch* of the newest layout that the node knew when it drew it, the low 44 are random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Actor(pub u64);

impl Actor {
    /// Nobody: its dots are those that a seal adds (docs/causality.md).
    pub const GC_WATERMARK: Actor = Actor(0);

    /// A fresh actor of this epoch, made of 64 random bits.
    pub fn from_random(epoch: u64, random: u64) -> Actor {
        let low = random & ((1 << RANDOM_BITS) - 1);
        Actor(epoch.min(MAX_EPOCH) << RANDOM_BITS | low.max(1))
    }

    /// What a store of this actor goes on under when older epochs than this one are sealed. Everyone can tell it from the
    /// actor before, and nobody else comes to have it: so whoever has it has forgotten nothing since.
    pub fn successor(self, epoch: u64) -> Actor {
        Actor::from_random(epoch, xxhash_rust::xxh3::xxh3_64_with_seed(&self.0.to_le_bytes(), epoch))
    }

    /// The same random bits in the last epoch, which is never sealed: for who cannot know which it is.
    pub fn provisional(self) -> Actor {
        Actor::from_random(MAX_EPOCH, self.0)
    }

    /// Is it of the last epoch?
    pub fn is_provisional(self) -> bool {
        self.epoch() == MAX_EPOCH
    }

    /// Lower than all actors of this epoch and higher than all of older ones.
    pub fn before_epoch(epoch: u64) -> Actor {
        Actor(epoch.min(MAX_EPOCH) << RANDOM_BITS)
    }

    /// Its epoch.
    pub fn epoch(self) -> u64 {
        self.0 >> RANDOM_BITS
    }
}

/// The `counter`-th write an actor made in one partition. Counters are contiguous from 1; a dot is
/// unique for ever within its partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// Who wrote.
    pub actor: Actor,
    /// Its how-many-th write in the partition, from 1.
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
