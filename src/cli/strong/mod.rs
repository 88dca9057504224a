//! The commands for strong keys: `increment`, `touch`, `lock` and `shell`.

mod lock;
mod process_tree;
mod session;
mod shell;
mod supervisor;
mod update;
mod words;

pub(super) use lock::LockCommand;
pub(super) use shell::Shell;
pub(super) use supervisor::Supervisor;
pub(super) use update::{Increment, Touch};
