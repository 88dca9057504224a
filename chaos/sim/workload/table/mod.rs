//! A table of JSON documents whose listings are compared with a sorted map.
//!
//! The table has one writer, which repeats each change until it is acknowledged. Its states thus form a sequence.

mod draw;
mod history;
mod reader;
mod writer;

pub(crate) use draw::{FIRST_GROUP, TABLE_PREFIX, draw_key};
pub(crate) use history::Table;
pub(crate) use reader::check_random_listing;
pub(crate) use writer::{overwrite, resolve_unknown_puts, write_random_change};
