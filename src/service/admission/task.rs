//! The background task that drives [`PeerTrust`].

use super::problems::{describe_unusable_files, problems};
use super::service::{AdmissionService, members};
use crate::auth::TokenSecrets;
use dunlin_core::control::{AuthorityOrigin, Credentials, Members, PeerTrust, TrustEffect, TrustInput};
use dunlin_host::data_dir::identity::write_durably;
use dunlin_host::data_dir::join_files::{AUTHORITY_FILE, AUTHORITY_KEY_FILE};
use dunlin_host::data_dir::removal::REMOVAL_ADVICE;
use dunlin_host::process::aligned_timer::next_tick;
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::Settings;
use dunlin_host::tls::admission::PeerAdmission;
use dunlin_host::tls::certificates::Authority;
use dunlin_host::tls::inspect::validity_of;
use dunlin_model::base::NodeId;
use dunlin_model::policy::{PeerRules, PolicyChange, StoredTicket};
use dunlin_runtime::cluster::clock::ClusterClock;
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Maximum interval between checks. Every change of the cluster state also causes one.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum interval between writes. Two processes with one identity would otherwise replace each other's key constantly.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

/// How long a revoked node keeps running, so that `cluster apply --wait` can read the result from it.
const EXIT_DELAY: Duration = Duration::from_secs(2);

/// How long a removed node waits for its peers to show that it was readmitted.
const READMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The handles that the task needs.
pub struct AdmissionTask {
    /// Reads and changes the rules.
    pub service: Arc<AdmissionService>,
    /// The checks of the transport, which follow the rules.
    pub admission: PeerAdmission,
    /// The secrets of context tokens, which follow the rules.
    pub secrets: TokenSecrets,
    /// This node's settings.
    pub settings: Arc<Settings>,
    /// The cluster time.
    pub clock: ClusterClock,
}

/// A node without a key publishes its settings only after the check against the synchronized policies, because its
/// entry would replace the evidence that it had a key.
fn settings_changes(snapshot: &ClusterSnapshot, is_synchronized: bool) -> Vec<PolicyChange> {
    let me = snapshot.view.me;
    let is_checked = !snapshot.own_settings.lacks_key() || is_synchronized;
    let is_member = snapshot.halted.is_none() && snapshot.policies.get(&PeerRules::revocation_name(me)).is_none();
    let Some(own) = snapshot.members.get(&me) else { return Vec::new() };
    if is_checked && is_member {
        snapshot.settings.changes(me, &snapshot.own_settings, own.incarnation)
    } else {
        Vec::new()
    }
}

impl AdmissionTask {
    /// Applies the saved secrets, and then runs in the background until the control thread exits.
    pub fn start(self) {
        self.apply_salts(&self.service.rules());
        tokio::spawn(self.run());
    }

    async fn run(self) {
        let mut cluster = self.service.cluster.clone();
        let mut parsed = Arc::default();
        let mut rules = PeerRules::default();
        let mut trust = PeerTrust::default();
        let mut generated = None;
        let mut certificate = self.service.certificate.subscribe();
        loop {
            // In this order, the snapshot has the peers' policies whenever the flag is set.
            let is_synchronized = self.service.authenticator.is_synchronized();
            let snapshot = Arc::clone(&cluster.borrow_and_update());
            if !Arc::ptr_eq(&parsed, &snapshot.policies) {
                parsed = Arc::clone(&snapshot.policies);
                rules = PeerRules::of(&snapshot.policies);
            }
            self.apply_salts(&rules);
            let members = members(&snapshot);
            let recorded = rules.nodes.get(&members.me).and_then(|keys| keys.authority.clone());
            let credentials = self.credentials(generated.clone().or(recorded)).await;
            let mut other_changes = self.ended_tickets(&rules, members.me);
            other_changes.extend(settings_changes(&snapshot, is_synchronized));
            let input = TrustInput {
                policies: &snapshot.policies,
                rules: &rules,
                is_synchronized,
                is_removed: snapshot.view.is_removed(),
                members: &members,
                credentials: &credentials,
                other_changes,
                salt: rand::random(),
            };
            for effect in trust.handle(self.clock.uncorrected().time, input) {
                match effect {
                    TrustEffect::Enforce(rules) => drop(self.admission.rules.send_replace(rules)),
                    TrustEffect::Write(changes) => self.start_write(changes).await,
                    TrustEffect::GenerateAuthority { generation, origin } => match self.generate(origin).await {
                        Ok(certificate) => {
                            generated = Some((generation, certificate));
                            cluster.mark_changed();
                        }
                        Err(error) => tracing::warn!(%error, "cannot generate a certificate authority; retrying"),
                    },
                }
            }
            self.report_problems(&members, &rules);
            tokio::select! {
                changed = cluster.changed() => if changed.is_err() { return },
                Ok(()) = certificate.changed() => {}
                () = next_tick(CHECK_INTERVAL) => {}
            }
        }
    }

    fn apply_salts(&self, rules: &PeerRules) {
        let (signing, accepted) = rules.salts(self.clock.now());
        self.secrets.set_salts(self.service.snapshot().common_secret(), signing, &accepted);
    }

    /// Only a ticket's issuer is certain to know the creator, so other nodes remove only the tickets of revoked issuers.
    fn ended_tickets(&self, rules: &PeerRules, me: NodeId) -> Vec<PolicyChange> {
        let Some(now) = self.clock.confirmed_now() else { return Vec::new() };
        let has_ended = |ticket: &StoredTicket| {
            rules.revoked.contains_key(&ticket.issuer)
                || (ticket.issuer == me && self.service.creator(rules, ticket, now).is_none())
        };
        rules
            .tickets
            .iter()
            .filter(|(_, ticket)| has_ended(ticket))
            .map(|(id, _)| PeerRules::set_ticket(id, None))
            .collect()
    }

    /// Does not wait for the response, which may depend on peers. [`PeerTrust`] repeats a write that is not published.
    async fn start_write(&self, changes: Vec<PolicyChange>) {
        let control = self.service.control.clone();
        tokio::spawn(async move {
            if let Some(Err(error)) = control.set_policies(changes).await {
                tracing::warn!(%error, "cannot save the keys, settings or revocations of nodes; retrying");
            }
        });
        tokio::time::sleep(WRITE_INTERVAL).await;
    }

    /// Returns this node's credentials. They include `authority` only if the data directory has its key.
    async fn credentials(&self, mut authority: Option<(String, String)>) -> Credentials {
        if let Some((_, certificate)) = authority.clone() {
            let settings = Arc::clone(&self.settings);
            if !tokio::task::spawn_blocking(move || has_key_of(&settings, &certificate)).await.unwrap_or(false) {
                authority = None;
            }
        }
        let key = self.service.own_key().map(|key| key.to_string()).unwrap_or_default();
        Credentials {
            name: self.settings.node.name.clone(),
            key,
            validity: self.service.certificate.borrow().as_ref().and_then(validity_of),
            self_issued: self.settings.tls.self_issued,
            authority,
            holders: self.admission.holders(),
        }
    }

    async fn generate(&self, origin: AuthorityOrigin) -> Result<String, ServeError> {
        let settings = Arc::clone(&self.settings);
        tokio::task::spawn_blocking(move || replace_authority(&settings, origin)).await.map_err(failed)?
    }

    /// Publishes the problems with certificates, and logs the new ones.
    fn report_problems(&self, members: &Members, rules: &PeerRules) {
        let cluster = self.service.snapshot();
        let mut current = problems(members, &cluster.members, rules, self.admission.refusals(), self.clock.now());
        if let Some(error) = &*self.service.reload_failure.borrow() {
            current.insert(describe_unusable_files(&self.settings.node.name, error));
        }
        let earlier = self.service.problems.send_replace(current.clone());
        for problem in current.difference(&earlier) {
            tracing::warn!("{problem}");
        }
    }
}

fn has_key_of(settings: &Settings, certificate: &str) -> bool {
    let key = dunlin_host::text::read_pem(&settings.node.data_dir.join(AUTHORITY_KEY_FILE));
    key.is_ok_and(|key| Authority::from_pem(settings.cluster.id, certificate, &key).is_ok())
}

/// Replaces the CA in the data directory, and returns the new certificate (PEM).
fn replace_authority(settings: &Settings, origin: AuthorityOrigin) -> Result<String, ServeError> {
    let directory = &settings.node.data_dir;
    let tls = &settings.tls;
    let authority = Authority::generate_with_origin(settings.cluster.id, Some(origin)).map_err(failed)?;
    let trusted = dunlin_host::text::read_pem(&tls.ca).map_err(|error| ServeError::from_io(&tls.ca, &error))?;
    let all = format!("{}{trusted}", authority.certificate_pem());
    // In this order, the key has its certificate after a crash at any point.
    write_durably(directory, AUTHORITY_FILE, all.as_bytes())?;
    write_durably(directory, AUTHORITY_KEY_FILE, authority.key_pem().as_bytes())?;
    tracing::info!("generated a new certificate authority");
    Ok(authority.certificate_pem().into())
}

fn failed(error: impl std::fmt::Display) -> ServeError {
    ServeError::Failed(error.to_string())
}

/// Waits until this node knows that it was removed and has not been readmitted in time. Returns the error to exit with.
pub async fn revocation(
    admission: PeerAdmission,
    service: Arc<AdmissionService>,
    mut links: watch::Receiver<BTreeMap<NodeId, u64>>,
) -> ServeError {
    let mut cluster = service.cluster.clone();
    while cluster.wait_for(|cluster| cluster.view.is_removed()).await.is_ok() {
        // The waits fail only if the node is stopping anyway.
        let refused_by_all = async {
            let _ = admission.refused_by.subscribe().wait_for(Option::is_some).await;
            tokio::time::sleep(EXIT_DELAY).await;
            let _ = links.wait_for(BTreeMap::is_empty).await;
        };
        tokio::select! {
            Ok(_) = cluster.wait_for(|cluster| !cluster.view.is_removed()) => {}
            _ = tokio::time::timeout(READMISSION_TIMEOUT, refused_by_all) => return ServeError::Refused(REMOVAL_ADVICE.into()),
        }
    }
    // The drivers report that the control thread has exited.
    std::future::pending().await
}
