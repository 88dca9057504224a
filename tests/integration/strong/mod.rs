//! Strong keys and transactions on real node processes.

mod faults;
mod fixture;
mod keys;
mod transactions;
