//! Causality tracking: dots, partition clocks, objects with siblings, and client context tokens.
//!
//! Every write is identified by a dot. Invariants: a dot is in a partition's clock if and only if its effect is in the
//! store, and a context never contains a dot that its holder has not seen. See docs/internals/causality.md.
//!
//! Sources: Gonçalves, Almeida, Baquero and Fonte, "DottedDB" (SRDS 2017) and "Concise server-wide causality
//! management" (2014); Preguiça et al., "Dotted version vectors" (2012); `dvvset.erl` in riak_core.

mod chunk_list;
mod counter;
mod dot;
mod dot_set;
mod entries;
mod intervals;
mod object;
mod token;

pub use chunk_list::{ChunkList, Part, UploadId};
pub use counter::{COUNTER_CONTENT_TYPE, Counter, Increment, has_value, is_deleted, searchable_values};
pub use dot::{Actor, Dot};
pub use dot_set::DotSet;
pub use intervals::Intervals;
pub use object::{
    Content, Filled, Object, Outline, Version, Versions, WriteMode, bytes_of, bytes_of_all, entry_hash, live_hash,
};
pub use token::{MAX_TOKEN_BYTES, Token, TokenError, TokenSecret};
