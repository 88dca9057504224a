//! Tests of how a node copes with its operating system and network.

mod descriptors;
mod ipv6;
mod platform;
