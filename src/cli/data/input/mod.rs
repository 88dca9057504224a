//! Reads the input of `dunlin import`: JSON lines, CSV or a directory.

mod csv;
mod directory;
mod json;
pub(crate) mod open;
pub(super) mod record;
mod template;
#[cfg(test)]
mod tests;
