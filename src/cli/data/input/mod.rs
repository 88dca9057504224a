//! Reads the input of `dunlin import`: JSON, CSV, a database dump or a directory.

mod csv;
mod dialect;
mod directory;
mod dump;
mod duplicates;
mod header;
mod json;
mod json_values;
mod numbers;
pub(crate) mod open;
pub(super) mod record;
mod row;
mod signatures;
mod table;
mod template;
#[cfg(test)]
mod tests;
