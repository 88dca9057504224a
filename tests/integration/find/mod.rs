//! Finding keys by value, with scans and indexes.

mod fixture;
mod ranges;
mod replicas;
mod requests;
