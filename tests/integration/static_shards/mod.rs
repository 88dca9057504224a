//! Static shards: the planner, the sharding file, and a cluster from `configs/sharding.toml`.

mod cluster;
mod file;
mod planner;
