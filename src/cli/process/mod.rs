//! The interface between a command and its process: exit statuses, standard streams, signals and the async runtime.

#[macro_use]
pub(super) mod escape;

pub(super) mod block_on;
pub(super) mod consistency;
pub(super) mod duration;
pub(super) mod exit;
pub(super) mod lines;
pub(super) mod optimization;
pub(super) mod password;
pub(super) mod paths;
pub(super) mod prefix;
pub(super) mod shutdown;
pub(super) mod state;
pub(super) mod stdout;
pub(super) mod table;
pub(super) mod terminal;
