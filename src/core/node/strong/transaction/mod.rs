//! Transactions on strong keys.
//!
//! | File | Responsibility |
//! |---|---|
//! | `coordinator` | Chooses how a request is executed |
//! | `contention` | Tracks contended keys, and groups those that need the same queue |
//! | `probes` | Checks that the node of a queue responds |
//! | `queue` | Combines transactions that share keys into batches |
//! | `commit`, `snapshot` | Execute a batch with two-phase commit, or without locks if it only reads |
//! | `interactive`, `open_transactions`, `outcomes` | Interactive transactions |
//! | `recorded_commit` | Determines the outcome of a commit without the node of its transaction |
//! | `exclusive` | The prefix locks of exclusive transactions |
//! | `preview` | Predicts the sizes that a transaction stores |

pub(super) mod commit;
pub(super) mod contention;
pub(super) mod coordinator;
pub(super) mod exclusive;
pub(super) mod interactive;
pub(super) mod open_transactions;
mod outcomes;
pub(super) mod preview;
mod probes;
mod queue;
pub(super) mod recorded_commit;
mod snapshot;
mod write_buffer;
