//! The connection options of commands that must outlast the failure of a node.

use crate::process::exit::usage;
use crate::remote::DEFAULT_URL;
use crate::remote::login::LoginArgs;
use anyhow::Result;
use dunlin_client::Cluster;

#[derive(clap::Args)]
pub(crate) struct ConnectionArgs {
    /// URL of any node, or several separated by commas; the other nodes are discovered
    #[arg(long, env = "DUNLIN_URL", default_value = DEFAULT_URL, value_name = "URL")]
    url: String,
    #[command(flatten)]
    login: LoginArgs,
}

impl ConnectionArgs {
    pub(crate) async fn connect(&self) -> Result<Cluster> {
        let security = self.login.client(self.url.split(',')).map_err(usage)?.security().clone();
        Cluster::connect_with_security(self.url.split(','), security).await.map_err(usage)
    }
}
