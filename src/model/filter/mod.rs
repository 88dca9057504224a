//! Conditions on values, which select the keys of a listing. See docs/internals/find.md.
//!
//! A [`Filter`] is plain data that nodes send to each other. A [`Matcher`] is its compiled form. An index stores one
//! term per value, in the order of the values, so that a comparison can be answered without reading other values.
//!
//! A [`Patch`] changes a JSON value. It parses and compares JSON as a filter does.

mod condition;
mod increment;
mod index;
mod json;
mod json_text;
mod json_tree;
mod matcher;
mod operands;
mod patch;
mod pattern;
mod pointer;
mod term;
#[cfg(test)]
mod tests;

pub use condition::{Filter, MAX_CONDITIONS, OperandError, Operator, ValueCondition};
pub use increment::{IncrementError, JSON_CONTENT_TYPE};
pub use index::{
    IndexDefinition, Lookup, OPAQUE_TERM, entry_header, index_id_of, scope_of, split_entry, split_stored_entry,
};
pub use json::MAX_OPERAND_DEPTH;
pub use json_text::{JsonText, count_elements, is_json, json_bytes, without_byte_order_mark};
pub use matcher::{Matcher, PatternError, PatternErrorKind};
pub use operands::quote_operands;
pub use patch::{Patch, PatchError, PatchFormat};
pub use pointer::{MAX_POINTER_BYTES, MAX_POINTER_DEPTH, Pointer, PointerError};
pub use term::{entries_at, order_term, positions_of_tie, tie_of};
