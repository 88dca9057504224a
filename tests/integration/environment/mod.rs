//! Tests of how a node copes with its operating system and network.

mod address_change;
mod descriptors;
mod directory_size;
mod hangup;
mod ipv6;
mod optimization;
mod platform;
mod state_files;
