//! The node's machines, one file each: build a state, feed one event, look at the effects.
//!
//! [`scene`] is the vocabulary: a few nodes wired by hand, with a log and a post that do only what a test
//! tells them to.

mod appends;
mod bearings;
mod clock_digests;
mod confirmation;
mod damage;
mod exchange;
mod expiry;
mod explain;
mod forwards;
mod hints;
mod layout_changes;
mod listings;
mod mutants;
mod parts;
mod reads;
mod relocation;
mod scene;
mod seals;
mod writes;
