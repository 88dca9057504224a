//! The registers of the partitions, and the steps that change them.
//!
//! | File | Responsibility |
//! |---|---|
//! | `acceptor` | Votes on registers and reports them to readers |
//! | `summary` | Reports the unstored keys of all registers to listings |
//! | `proposal`, `handle`, `proposer` | Runs the Paxos rounds of one partition |
//! | `batch` | Selects the steps of one round |
//! | `unstored` | Limits the copied values that all registers hold until they are stored |
//! | `backoff` | Lengthens a proposer's timeouts and pauses while its rounds fail |
//! | `edit`, `evaluate`, `update`, `voters` | Compute the next register |
//! | `load` | Loads the values that the steps of a round need |
//! | `lock_guard` | Refuses the writes that treat a client's lock as data |
//! | `recorder` | Turns writes into the changes of their histories |
//! | `holds` | Delays writes while a listing reads a snapshot |
//! | `replicate` | Stores chosen writes as ordinary objects, and responds to updates |
//! | `read` | Reads registers from a quorum |
//! | `request` | Sends the steps of a client request |
//! | `losses` | Remembers the partitions that need a forced recovery |
//! | `trace` | Records the calls of the requests that have `?explain` |

pub(super) mod acceptor;
mod backoff;
mod batch;
mod compare;
mod edit;
pub(super) mod evaluate;
pub(super) mod executor;
pub(super) mod handle;
mod holds;
mod load;
mod lock_guard;
mod losses;
pub(super) mod proposal;
pub(super) mod proposer;
pub(super) mod read;
pub(super) mod recorder;
mod replicate;
pub(super) mod request;
pub(super) mod summary;
mod trace;
pub(super) mod unstored;
mod update;
pub(super) mod voters;
