//! The environment of a node on its host: settings, the metadata in the data directory, certificates, process limits
//! and the calls that depend on the operating system.

pub mod data_dir;
pub mod paths;
pub mod platform;
pub mod process;
pub mod settings;
pub mod text;
pub mod tls;
