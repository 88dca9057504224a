//! Builds the request that stages the static shards of a sharding file.

use super::sharding::{ShardNode, ShardingFile, normalized};
use crate::remote::admin::AdminArgs;
use anyhow::{Result, anyhow};
use dunlin_api::{ChangeRequest, ClusterStatus, MemberState, MemberStatus, ShardRequest};
use dunlin_client::Method;
use dunlin_model::base::NodeId;
use dunlin_model::ring::ReplicaGroup;

/// Maps HTTP addresses to nodes.
pub(super) struct Members(Vec<MemberStatus>);

impl Members {
    pub(super) fn fetch(admin: &AdminArgs) -> Result<Self> {
        admin.request(Method::GET, "/cluster", None).map(|status: ClusterStatus| Members(status.members))
    }

    /// Returns the request that stages `file`. Fails unless each address belongs to one member.
    pub(super) fn request(&self, file: &ShardingFile) -> Result<ChangeRequest> {
        let ids: Vec<NodeId> = file.nodes().map(|node| self.id_of(node)).collect::<Result<_, _>>()?;
        let shard = |ReplicaGroup { name, index, nodes }| ShardRequest {
            name,
            idx: index,
            nodes: nodes.iter().map(NodeId::to_string).collect(),
        };
        Ok(ChangeRequest::Shards { shards: file.groups(ids).into_iter().map(shard).collect() })
    }

    fn id_of(&self, ShardNode { address, position }: &ShardNode) -> Result<NodeId> {
        let wanted = normalized(address);
        let is_there =
            |member: &&MemberStatus| member.addresses.http.parse().is_ok_and(|http| normalized(&http) == wanted);
        let mut found: Vec<&MemberStatus> = self.0.iter().filter(is_there).collect();
        // A new node may have taken the address of a lost one.
        let is_running = |member: &&MemberStatus| matches!(member.state, MemberState::Alive | MemberState::Suspect);
        if found.iter().any(is_running) {
            found.retain(is_running);
        }
        match found.as_slice() {
            [member] => Ok(member.id),
            [] => Err(anyhow!(
                "{position}: no member has the HTTP address {address}. Start a new node there with `dunlin serve \
                 --join TICKET --node-http-address {address}`; `dunlin cluster status` lists the known addresses"
            )),
            several => {
                let names: Vec<&str> = several.iter().map(|member| member.name.as_str()).collect();
                Err(anyhow!("{position}: several members have the HTTP address {address}: {}", names.join(", ")))
            }
        }
    }
}
