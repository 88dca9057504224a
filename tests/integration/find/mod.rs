//! Finding keys by value, with scans and indexes.

mod fixture;
mod replicas;
mod requests;
