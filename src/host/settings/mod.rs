//! A node's settings: their definition, parsing and validation.
//!
//! ```text
//!   flag --node-name  >  variable DUNLIN_NODE_NAME  >  [node] name in the file  >  default
//! ```
//!
//! Every setting is defined once, in `table.rs`. The typed [`Settings`], the command-line flags, `configs/node.toml`
//! and docs/reference/configuration.md are generated from that table.

mod allowed_origin;
mod check;
mod document;
mod error;
mod file;
mod host_pattern;
mod host_port;
mod sources;
mod spec;
mod table;
mod types;
mod units;
mod value;

pub use allowed_origin::AllowedOrigin;
pub use check::{NAME_RULE, is_name};
pub use document::{example_file, file_with, reference_page};
pub use dunlin_store::Durability;
pub use error::{Problem, SettingsError};
pub use host_pattern::{HostPattern, HostPatternError};
pub use host_port::{HostPort, HostPortError};
pub use sources::{KEY_VARIABLE, Sources};
pub use spec::{Bounds, SettingSpec, Shape};
pub use table::{
    Cluster, Defaults, Limits, Log, Membership, Node, Repair, SECTIONS, SETTING_SPECS, Settings, Storage, Tls,
};
pub use types::{LogFormat, LogLevel, ShardCount};
pub use units::{Size, SizeError, duration_text, parse_duration, parse_size};
