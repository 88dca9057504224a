//! Static shards: the planner, the sharding file, changes, and a cluster from `configs/sharding.toml`.

mod changes;
mod cluster;
mod file;
mod planner;
