//! Finds out which CAs and nodes a cluster accepts, before a command signs with the CA key in a directory.

use super::admin::AdminArgs;
use anyhow::{Result, bail};
use dunlin_api::{Authorities, RevokedNodes};
use dunlin_client::Method;
use dunlin_host::data_dir::policies::load_policies;
use dunlin_host::tls::certificates::{Authority, fingerprint};
use dunlin_host::tls::inspect::certificates_in;
use dunlin_model::base::NodeId;
use dunlin_model::policy::{PeerRules, Policies};
use std::path::Path;

const AUTHORITIES: &str = "/admin/authorities";

/// The known facts about the CAs and the revoked nodes of a cluster.
pub(crate) struct Trust {
    /// `None` if the accepted CAs are unknown.
    authorities: Option<Authorities>,
    revoked: Vec<String>,
}

impl Trust {
    /// Asks the node of `admin`. Without one, reads the data directories in the cluster directory.
    pub(crate) fn find(directory: &Path, admin: Option<&AdminArgs>) -> Result<Trust> {
        let Some(admin) = admin else { return Ok(Self::from_files(directory)) };
        let revoked: RevokedNodes = admin.request(Method::GET, "/admin/revoked-nodes", None)?;
        let authorities: Authorities = admin.request(Method::GET, AUTHORITIES, None)?;
        let revoked = revoked.nodes.into_iter().map(|node| node.id).collect();
        Ok(Trust { authorities: Some(authorities), revoked })
    }

    /// Unreadable directories are skipped, because the nodes may run on other machines or as another user.
    fn from_files(directory: &Path) -> Trust {
        let homes = std::fs::read_dir(directory).into_iter().flatten().flatten();
        let mut policies = Policies::default();
        for data in homes.map(|home| home.path().join("data")).chain([directory.to_owned()]) {
            if let Ok(saved) = load_policies(&data) {
                policies.merge(&saved.policies);
            }
        }
        let rules = PeerRules::of(&policies);
        let current = rules.authorities();
        let authorities = rules.generation().is_some().then(|| Authorities {
            rotated: true,
            issuers: current.keys().filter_map(|id| rules.nodes.get(id)).map(|keys| keys.name.clone()).collect(),
            certificates: current.into_values().collect(),
        });
        Trust { authorities, revoked: rules.revoked.keys().map(NodeId::to_string).collect() }
    }

    /// Returns whether the accepted CAs are known.
    pub(crate) fn is_known(&self) -> bool {
        self.authorities.is_some()
    }

    /// Returns whether the cluster is known to have replaced its first CA.
    pub(crate) fn is_rotated(&self) -> bool {
        self.authorities.as_ref().is_some_and(|authorities| authorities.rotated)
    }

    /// Returns whether `node` is known to be revoked.
    pub(crate) fn is_revoked(&self, node: NodeId) -> bool {
        self.revoked.contains(&node.to_string())
    }

    /// Returns the names of the issuers, or none if they are unknown.
    pub(crate) fn issuers(&self) -> &[String] {
        self.authorities.as_ref().map_or(&[], |authorities| &authorities.issuers)
    }

    /// Names the issuers for an error message.
    pub(crate) fn issuer_text(&self) -> String {
        match self.issuers() {
            [] => "an issuer".into(),
            names => format!("an issuer ({})", names.join(", ")),
        }
    }

    /// Fails if the cluster is known to refuse `authority`, the CA in `directory`.
    pub(crate) fn check(&self, authority: &Authority, directory: &Path) -> Result<()> {
        let directory = directory.display();
        let Some(accepted) = &self.authorities else {
            eprintln!("note: the result works only if the cluster has not rotated this CA; --url checks that");
            return Ok(());
        };
        let is_accepted = is_listed(authority, &accepted.certificates)?;
        if !is_accepted && accepted.rotated {
            bail!(
                "the cluster has rotated its CA and no longer accepts the one in {directory}; nothing was written. Copy \
                 ca.pem and ca-key.pem from the data directory of {} into {directory}, and repeat the command with --url",
                self.issuer_text()
            );
        }
        if !is_accepted {
            bail!("the CA in {directory} is not that of this cluster; nothing was written. Check --dir and --url");
        }
        Ok(())
    }
}

/// Returns whether `certificates` (PEM) contains the certificate of `authority`.
pub(crate) fn is_listed(authority: &Authority, certificates: &str) -> Result<bool> {
    let wanted = authority.fingerprint()?;
    Ok(certificates_in(certificates).iter().any(|certificate| fingerprint(certificate) == wanted))
}
