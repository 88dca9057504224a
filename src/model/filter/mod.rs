//! Conditions on values, which select the keys of a listing. See docs/internals/find.md.
//!
//! A [`Filter`] is plain data that nodes send to each other. A [`Matcher`] is its compiled form. An index stores one
//! [`Term`] per value, so that an equality condition can be answered without reading other values.

mod condition;
mod json;
mod json_text;
mod matcher;
mod pattern;
mod pointer;
mod term;
#[cfg(test)]
mod tests;

pub use condition::{Filter, MAX_CONDITIONS, OperandError, Operator, ValueCondition};
pub use json::MAX_OPERAND_DEPTH;
pub use json_text::{JsonText, without_byte_order_mark};
pub use matcher::{Matcher, PatternError, PatternErrorKind};
pub use pointer::{MAX_POINTER_BYTES, MAX_POINTER_DEPTH, Pointer, PointerError};
pub use term::{IndexDefinition, TERM_BYTES, Term};
