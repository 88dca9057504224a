//! Scenario tests for the node. They use [`scene`], a small cluster in which disks, messages and time advance only when
//! the test says so.

mod actor_gc;
mod anti_entropy;
mod appends;
mod clock_digests;
mod commits;
mod contention;
mod coordinator;
mod corruption;
mod disk_loss;
mod expiry;
mod failover;
mod first_votes;
mod forced_recovery;
mod handoff;
mod history;
mod layout_changes;
mod parts;
mod relocation;
mod scene;
mod transactions;
