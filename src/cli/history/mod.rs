//! `dunlin changes` and `dunlin history`: print the history of a namespace. See docs/guide/history.md.

mod commands;
mod cursor_file;
mod worker;

pub(crate) use commands::{ChangesCommand, HistoryCommand};
