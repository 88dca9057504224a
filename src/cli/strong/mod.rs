//! The commands for strong keys: `lock` and `shell`.

mod connection;
mod lock;
mod session;
mod shell;

pub(super) use connection::ConnectionArgs;
pub(super) use lock::LockCommand;
pub(super) use shell::Shell;
