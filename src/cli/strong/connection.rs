//! The connection options of commands that must outlast the failure of a node.

use crate::cli::process::exit::usage;
use crate::cli::remote::DEFAULT_URL;
use crate::cli::remote::login::LoginArgs;
use crate::client::Cluster;
use anyhow::Result;

#[derive(clap::Args)]
pub(crate) struct ConnectionArgs {
    /// URL of any node; the other nodes are discovered
    #[arg(long, env = "DUNLIN_URL", default_value = DEFAULT_URL, value_name = "URL")]
    url: String,
    #[command(flatten)]
    login: LoginArgs,
}

impl ConnectionArgs {
    pub(crate) async fn connect(&self) -> Result<Cluster> {
        let security = self.login.client([self.url.as_str()]).map_err(usage)?.security().clone();
        Cluster::connect_with_security([self.url.as_str()], security).await.map_err(usage)
    }
}
