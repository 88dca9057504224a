//! `dunlin restore`. A backup file and a restore point are both a [`Source`], which a [`Restorer`] writes into a cluster.

mod access;
mod command;
mod credentials;
mod file;
mod namespaces;
mod plan;
mod removals;
mod restorer;
mod source;

pub(super) use access::Access;
pub(super) use command::run;
pub(super) use plan::Counts;
pub(super) use restorer::Restorer;
pub(super) use source::Source;
