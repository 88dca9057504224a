//! Reads the input of `dunlin import`: JSON lines, CSV, a database dump or a directory.

mod csv;
mod directory;
mod dump;
mod json;
pub(crate) mod open;
pub(super) mod record;
mod row;
mod template;
#[cfg(test)]
mod tests;
