//! Watches and long polls on real nodes.

mod faults;
mod fixture;
mod limits;
mod locks;
mod partition_keys;
mod prefixes;
mod scoped_tokens;
mod streams;
