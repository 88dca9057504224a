//! Workloads on strong keys, and the checks of their histories.
//!
//! Clients work on one *group* of keys at a time, such as a register or the accounts of a bank. No request spans two
//! groups, so each group is checked on its own. Every value is a unique number, so a read identifies its write.

mod bank;
mod check;
mod clients;
mod counter;
mod history;
mod register;
mod session;

pub(crate) use bank::check_restored_accounts;
pub(crate) use check::StrongReport;
pub(crate) use clients::{StrongClients, StrongWorkload};
pub(crate) use history::STRONG_PREFIX;
