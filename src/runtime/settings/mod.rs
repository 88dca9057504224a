//! Settings of a node: one table, and everything that is read from it.
//!
//! ```text
//!   flag --node-name  >  variable DUNLIN_NODE_NAME  >  [node] name in the file  >  default in the table
//! ```
//!
//! Owns: the table of knobs ([`SETTING_SPECS`]), the typed [`Settings`] made by the same table, reading them
//! from their sources, and the documents written from it. Must not know: the command line's library,
//! what a setting is used for. Invariant: a name, unit, default or bound stands in `table.rs` and nowhere
//! else; `configs/node.toml` and `docs/configuration.md` are written from it (tests/configs.rs compares).

mod check;
mod conversions;
mod document;
mod error;
mod file;
mod host_port;
mod sources;
mod spec;
mod table;
mod types;
mod units;
mod value;

pub use crate::store::Durability;
pub use check::{NAME_RULE, is_name};
pub use document::{example_file, file_with, reference_page};
pub use error::{Problem, SettingsError};
pub use host_port::{HostPort, HostPortError};
pub use sources::{KEY_VARIABLE, Sources};
pub use spec::{Bounds, SettingSpec, Shape};
pub use table::{
    Cluster, DEFAULT_MAX_BATCH_OPERATIONS, Defaults, Limits, Log, MAX_BATCH_OPERATIONS, Membership, Node, Repair,
    SECTIONS, SETTING_SPECS, Settings, Storage, Tls,
};
pub use types::{LogFormat, LogLevel};
pub use units::{Size, duration_text, parse_duration};
