//! The simulated cluster: connects the nodes, the network and the clients, and executes the effects of the core.

mod cluster;
mod control_monitor;
mod network;
mod policy_clients;
mod saves;
mod time_monitor;
mod transport;
mod versions;

pub(crate) use cluster::World;
pub(crate) use network::MAX_REPLAY_DELAY;
pub(crate) use transport::Traffic;
pub(crate) use versions::operate_upgrade;
