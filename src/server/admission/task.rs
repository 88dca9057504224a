//! The background task that applies the rules for peers and keeps them consistent with the layouts.

use super::issuers::successor;
use super::service::{AdmissionService, REMOVAL_GRACE};
use dunlin_core::control::{LayoutFreshness, PeerState, View};
use dunlin_host::data_dir::identity::write_durably;
use dunlin_host::data_dir::join_files::{AUTHORITY_FILE, AUTHORITY_KEY_FILE};
use dunlin_host::data_dir::removal::REMOVAL_ADVICE;
use dunlin_host::process::aligned_timer::next_tick;
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::Settings;
use dunlin_host::tls::admission::PeerAdmission;
use dunlin_host::tls::certificates::Authority;
use dunlin_model::base::NodeId;
use dunlin_model::policy::{NodeKeys, PeerRules, PolicyChange, Revocation, StoredTicket};
use dunlin_runtime::cluster::clock::ClusterClock;
use dunlin_runtime::cluster::snapshot::ClusterSnapshot;
use dunlin_runtime::service::TokenSecrets;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Maximum interval between checks. Every change of the cluster state also causes one.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum interval between writes. Two processes with one identity would otherwise replace each other's key constantly.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

/// Delay before a failed write is retried, for example on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The time from a revocation to the new key for scoped tokens. All peers must have disconnected the revoked node by then,
/// or it would receive the new salt.
const SALT_DELAY: Duration = Duration::from_secs(1);

/// How long a revoked node keeps running, so that `cluster apply --wait` can read the result from it.
const EXIT_DELAY: Duration = Duration::from_secs(2);

/// How long a removed node waits for its peers to show that it was readmitted.
const READMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The handles that the task needs.
pub(crate) struct AdmissionTask {
    pub(crate) service: Arc<AdmissionService>,
    pub(crate) admission: PeerAdmission,
    pub(crate) secrets: TokenSecrets,
    pub(crate) settings: Arc<Settings>,
    pub(crate) clock: ClusterClock,
}

/// Returns a salt for each revocation that has been `unsalted` for [`SALT_DELAY`].
fn due_salts(unsalted: &[NodeId], since: &mut BTreeMap<NodeId, Instant>) -> Vec<PolicyChange> {
    since.retain(|node, _| unsalted.contains(node));
    let mut changes = Vec::new();
    for node in unsalted {
        if since.entry(*node).or_insert_with(Instant::now).elapsed() >= SALT_DELAY {
            changes.push(PeerRules::salt_revocation(*node, rand::random()));
        }
    }
    changes
}

/// Returns the rules to enforce. Revocations take effect even if they cannot be saved, or have not been written yet.
fn effective_rules(rules: &PeerRules, changes: &[PolicyChange], view: &View) -> PeerRules {
    let mut effective =
        rules.clone().with(changes.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_deref()?))));
    for (node, reason) in effective.due_revocations(&view.layouts.versions) {
        if reason == Revocation::Dead && node != view.me {
            effective.revoked.insert(node, reason);
        }
    }
    effective
}

/// A node without a key publishes its settings only after the check against the synchronized policies, because its
/// entry would replace the evidence that it had a key.
fn settings_changes(snapshot: &ClusterSnapshot, is_synchronized: bool) -> Vec<PolicyChange> {
    let me = snapshot.view.me;
    let is_checked = !snapshot.own_settings.lacks_key() || is_synchronized;
    let is_member = snapshot.halted.is_none() && snapshot.policies.get(&PeerRules::revocation_name(me)).is_none();
    if is_checked && is_member { snapshot.settings.changes(me, &snapshot.own_settings) } else { Vec::new() }
}

/// Returns the new owners, revocations and CA rotations that the layouts require. The `rules` must be synchronized.
fn membership_changes(
    rules: &PeerRules,
    view: &View,
    due_since: &mut BTreeMap<NodeId, (Instant, Option<PeerState>)>,
) -> Vec<PolicyChange> {
    // Outdated state could revoke a node that has been readmitted.
    let is_current = view.layouts.freshness == LayoutFreshness::Current;
    let mut changes = if is_current {
        [rules.new_owners(view.me, view.layout()), rules.deferred_rotations(view.layouts.members())].concat()
    } else {
        Vec::new()
    };
    let due = rules.due_revocations(&view.layouts.versions);
    due_since.retain(|node, _| due.contains_key(node));
    for (node, reason) in due.into_iter().filter(|(node, _)| *node != view.me) {
        // The state includes the boot id, so a restart ends the grace period.
        let state = view.peers.get(&node).copied();
        let (since, first_state) = *due_since.entry(node).or_insert_with(|| (Instant::now(), state));
        let has_grace = view.is_up(node) && state == first_state && since.elapsed() < REMOVAL_GRACE;
        if reason == Revocation::Dead || (is_current && !has_grace) {
            changes.extend(rules.revoke(node, reason));
        }
    }
    changes
}

impl AdmissionTask {
    /// Applies the saved secrets, and then runs in the background until the control thread exits.
    pub(crate) fn start(self) {
        self.apply_salts(&self.service.rules());
        tokio::spawn(self.run());
    }

    async fn run(self) {
        let mut cluster = self.service.cluster.clone();
        let mut parsed = Arc::default();
        let mut rules = PeerRules::default();
        let mut due_since = BTreeMap::new();
        let mut unsalted_since = BTreeMap::new();
        let mut retry_at = Instant::now();
        loop {
            // In this order, the snapshot has the peers' policies whenever the flag is set.
            let is_synchronized = self.service.authenticator.is_synchronized();
            let snapshot = Arc::clone(&cluster.borrow_and_update());
            if !Arc::ptr_eq(&parsed, &snapshot.policies) {
                parsed = Arc::clone(&snapshot.policies);
                rules = PeerRules::of(&snapshot.policies);
            }
            self.apply_salts(&rules);
            // Outdated policies could lack a revocation, and repeating it would invalidate all scoped tokens.
            let mut changes =
                if is_synchronized { membership_changes(&rules, &snapshot.view, &mut due_since) } else { Vec::new() };
            let effective = effective_rules(&rules, &changes, &snapshot.view);
            if **self.admission.rules.borrow() != effective {
                self.admission.rules.send_replace(Arc::new(effective));
            }
            changes.extend(self.ended_tickets(&rules, snapshot.view.me));
            if is_synchronized {
                changes.extend(due_salts(&rules.unsalted_revocations(&snapshot.policies), &mut unsalted_since));
            }
            changes.extend(settings_changes(&snapshot, is_synchronized));
            let is_current = is_synchronized && snapshot.view.layouts.freshness == LayoutFreshness::Current;
            if is_current && successor(&rules, &snapshot) == Some(snapshot.view.me) {
                changes.push(PeerRules::appoint(snapshot.view.me));
            }
            if Instant::now() >= retry_at
                && !snapshot.view.is_removed()
                && let Err(error) = self.save(&rules, snapshot.view.me, changes).await
            {
                tracing::warn!(%error, "cannot save the keys, settings or revocations of nodes; retrying");
                retry_at = Instant::now() + RETRY_DELAY;
            }
            tokio::select! {
                changed = cluster.changed() => if changed.is_err() { return },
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

    /// Writes `changes` or, if there are none, any change of this node's keys.
    async fn save(&self, rules: &PeerRules, me: NodeId, mut changes: Vec<PolicyChange>) -> Result<(), ServeError> {
        if changes.is_empty() {
            let keys = self.own_keys(rules, me).await?;
            if rules.nodes.get(&me) == Some(&keys) {
                return Ok(());
            }
            changes.push(PeerRules::set_keys(me, &keys));
        }
        self.service.write(changes).await.map_err(failed)?;
        tokio::time::sleep(WRITE_INTERVAL).await;
        Ok(())
    }

    /// Returns this node's entry. An issuer first generates a CA if it has none from the current generation.
    async fn own_keys(&self, rules: &PeerRules, me: NodeId) -> Result<NodeKeys, ServeError> {
        let settings = Arc::clone(&self.settings);
        let before = rules.nodes.get(&me).cloned().unwrap_or_default();
        let is_issuer = settings.tls.authority_key.is_some() || rules.is_appointed(me);
        let mut keys = NodeKeys {
            name: settings.node.name.clone(),
            key: self.service.own_key.borrow().map(|key| key.to_string()).unwrap_or_default(),
            had_authority_key: before.had_authority_key || is_issuer,
            self_issued: settings.tls.self_issued,
            authority: before.authority,
            ticket: before.ticket,
        };
        if let Some(generation) = rules.generation()
            && is_issuer
        {
            let recorded = keys.authority.take().unwrap_or_default();
            let renewed = tokio::task::spawn_blocking(move || renew_authority(&settings, recorded, generation));
            keys.authority = Some(renewed.await.map_err(failed)??);
        }
        Ok(keys)
    }
}

/// Returns the generation and certificate of the CA in the data directory. Replaces that CA unless it is the recorded
/// one and belongs to the `current` generation.
fn renew_authority(
    settings: &Settings,
    (generation, recorded): (String, String),
    current: String,
) -> Result<(String, String), ServeError> {
    let directory = &settings.node.data_dir;
    let tls = &settings.tls;
    let cluster = settings.cluster.id;
    let key = std::fs::read_to_string(directory.join(AUTHORITY_KEY_FILE)).unwrap_or_default();
    if generation == current && Authority::from_pem(cluster, &recorded, &key).is_ok() {
        return Ok((generation, recorded));
    }
    let authority = Authority::generate(cluster).map_err(failed)?;
    let trusted = std::fs::read_to_string(&tls.ca).map_err(|error| ServeError::from_io(&tls.ca, &error))?;
    let all = format!("{}{trusted}", authority.certificate_pem());
    // In this order, the key has its certificate after a crash at any point.
    write_durably(directory, AUTHORITY_FILE, all.as_bytes())?;
    write_durably(directory, AUTHORITY_KEY_FILE, authority.key_pem().as_bytes())?;
    tracing::info!("generated a new certificate authority");
    Ok((current, authority.certificate_pem().into()))
}

fn failed(error: impl std::fmt::Display) -> ServeError {
    ServeError::Failed(error.to_string())
}

/// Waits until this node knows that it was removed and has not been readmitted in time. Returns the error to exit with.
pub(crate) async fn revocation(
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
