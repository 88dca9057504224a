//! Strong keys and transactions on real node processes.

mod clients;
mod faults;
mod fixture;
mod guide;
mod keys;
mod transactions;
