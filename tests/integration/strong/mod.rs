//! Strong keys and transactions on real node processes.

mod backup;
mod clients;
mod faults;
mod fixture;
mod keys;
mod transactions;
