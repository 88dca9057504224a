//! Convergent counters. See docs/internals/counters.md.
//!
//! Sources: Shapiro et al., "A comprehensive study of Convergent and Commutative Replicated Data Types" (2011); Baquero,
//! Almeida and Lerche, "The problem with embedded CRDT counters and a solution" (2016).

mod encoding;
mod state;
mod subtotal;
#[cfg(test)]
mod tests;

pub use state::{COUNTER_CONTENT_TYPE, Counter, Increment, has_value, is_deleted, searchable_values};
