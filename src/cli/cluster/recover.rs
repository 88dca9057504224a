//! `dunlin cluster recover`: forced recovery of strong keys.

use super::confirm::confirm;
use crate::remote::admin::AdminArgs;
use anyhow::Result;
use dunlin_api::{Recovered, RecoveryRequest};
use dunlin_client::Method;
use serde_json::json;

const WARNING: &str = "\
A forced recovery rebuilds the state of all strong keys from the disks that remain.

  - Acknowledged writes that were only on the lost disks, or that are newer than a restored backup, are lost.
  - A transaction can be left partially applied.
  - A write whose outcome was unknown can take effect.
  - The history of changes is discarded wherever most replicas were lost or restored.

Strong keys and conditional writes are unavailable until it completes. Eventual keys lose nothing.";

/// Make strong keys usable again after most replicas have lost their disks
///
/// Use it after a restore of the whole cluster, or when `dunlin cluster status` keeps reporting missing votes although
/// all nodes are up. It can lose acknowledged writes and parts of transactions, so start the nodes instead if their
/// disks still exist. Revisions keep increasing.
#[derive(clap::Args)]
pub(crate) struct Recover {
    /// Do not ask for confirmation
    #[arg(long, visible_alias = "force", overrides_with = "yes")]
    yes: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

impl Recover {
    pub(super) fn run(self) -> Result<()> {
        eprintln!("{WARNING}\n");
        if !self.yes {
            confirm("recover")?;
        }
        let body = json!(RecoveryRequest { accept_data_loss: true }).to_string();
        let recovered: Recovered = self.admin.request(Method::POST, "/admin/recover", Some(body))?;
        let revision = recovered.base_revision;
        self.admin.show(&recovered, &format!("recovered; new revisions are above {revision}\n"))
    }
}
