//! Namespaces as a TOML file, and as text for people.

mod apply;
mod difference;
mod file;
mod force;
mod setting;

pub(crate) use apply::Apply;
pub(crate) use difference::{Difference, Unlisted};
pub(crate) use file::{Listing, NamespaceFile};
pub(crate) use force::ForceArgs;
