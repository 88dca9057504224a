//! Strong keys and transactions on real node processes.

mod backup;
mod clients;
mod counters;
mod dead_ends;
mod diagnosis;
mod faults;
mod fields;
mod fixture;
mod history;
mod keys;
mod locks;
mod lost_commits;
mod pages;
mod partition_keys;
mod plain_clients;
mod schemas;
mod transactions;
