//! The interface that every storage engine implements for the benchmark.
//!
//! As in Dunlin's runtime, a driver thread serves the clients and a committer thread performs group commit: it writes
//! all queued puts as one batch with one fsync.

use crate::data::Values;
use std::path::Path;

/// When committed data becomes durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durable {
    /// Every commit is synced to disk.
    EachCommit,
    /// Commits reach only the page cache, and are synced when the committer is closed.
    AtClose,
}

/// The part of a storage engine that runs on the driver thread.
pub trait Engine: Sized + Sync {
    /// The part that runs on the committer thread.
    type Committer: Committer;

    /// Opens or creates a store in an existing directory.
    fn open(directory: &Path, durable: Durable, values: &Values) -> (Self, Self::Committer);

    /// Prepares a put of key `number`.
    fn prepare(&mut self, number: u64, values: &Values) -> Put<Self>;

    /// Makes a committed put visible to readers.
    fn publish(&mut self, done: Done<Self>);

    /// Returns a function for one thread that reads a key by number and returns whether its value is correct.
    fn reader<'a>(&'a self, values: &'a Values) -> impl FnMut(u64) -> bool + 'a;

    /// Frees bounded caches, so that a memory measurement reflects only the cost per key.
    fn trim(&mut self) {}

    /// Puts one value durably from any thread, using the engine's own group commit. Returns false if it has none.
    fn put_shared(&self, _number: u64, _values: &Values) -> bool {
        false
    }
}

/// The part of a storage engine that runs on the committer thread.
pub trait Committer: Send {
    /// A prepared put.
    type Put: Send;
    /// A committed put.
    type Done: Send;

    /// Commits a batch and returns one result per put, in order.
    fn commit(&mut self, batch: Vec<Self::Put>) -> Vec<Self::Done>;

    /// Makes everything durable and closes the store.
    fn close(self);
}

/// The prepared put type of engine `E`.
pub type Put<E> = <<E as Engine>::Committer as Committer>::Put;

/// The committed put type of engine `E`.
pub type Done<E> = <<E as Engine>::Committer as Committer>::Done;
