//! `chaos inject`: system call fault injection into a single real node.
//!
//! Each injection point fails the nth call of one system call with EIO, or kills the node during it. The node is then
//! restarted, and every key is compared with a model of the acknowledged writes.
//!
//! ```text
//! dry run (strace counts calls) --> points --> node under strace <--PUT, DELETE-- load --> model
//!                                                 | exits                                   |
//!                                              restarted node --GET every key---------------+--> table
//! ```
//!
//! The checks use only HTTP responses, exit statuses and logs. No process or mount outlives a run.

mod command;
mod disk_full;
mod load;
mod model;
mod node;
mod point;
mod strace;
mod table;

pub use command::Inject;
