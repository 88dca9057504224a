//! Finding keys by value, with scans and indexes.

mod fixture;
mod guide;
mod replicas;
mod requests;
