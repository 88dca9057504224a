//! Starts and stops the control thread.

use super::addresses::{last_addresses, persist_addresses};
use super::task::{ControlContext, ControlTask};
use dunlin_core::control::{ActorGcMode, Control, LayoutReplicator, PolicyReplicator, RunHistory};
use dunlin_core::membership::{Detector, Identity};
use dunlin_host::data_dir::identity::NodeIdentity;
use dunlin_host::data_dir::policies::{PolicyHistory, SavedPolicies};
use dunlin_host::process::SHUTDOWN_TIMEOUT;
use dunlin_host::process::error::ServeError;
use dunlin_host::settings::Settings;
use dunlin_host::tls::certificates::TlsFiles;
use dunlin_model::base::Random;
use dunlin_runtime::transport::detector::{DetectorCertificates, DetectorEndpoint};
use std::thread::JoinHandle;
use tokio::runtime::Runtime;

/// A handle to the running control thread.
pub(crate) struct ControlThread(JoinHandle<()>);

impl ControlThread {
    /// Binds the failure detector's socket and starts the thread. `me` is the identity to gossip.
    pub(crate) fn start(
        settings: &Settings,
        identity: &NodeIdentity,
        me: Identity,
        tls: &TlsFiles,
        (layouts, runs): (LayoutReplicator, RunHistory),
        shards: usize,
        context: ControlContext,
    ) -> Result<(Self, DetectorCertificates), ServeError> {
        let directory = &identity.directory;
        let config = settings.membership.detector(identity.incarnation);
        let known = last_addresses(directory, identity.node, &identity.layout);
        let seeds = settings.node.seeds.iter().map(ToString::to_string).chain(known).collect();
        let detector =
            Detector::new(config, me, seeds, entropy()).map_err(|error| ServeError::Refused(error.to_string()))?;
        let (runtime, endpoint) = bind_detector(settings, identity, tls)?;
        let certificates = endpoint.certificates();
        tokio::spawn(persist_addresses(directory.clone(), context.snapshots.subscribe()));

        let nodes = identity.layout.nodes.iter().map(|node| node.id);
        let mut policies =
            PolicyReplicator::new(identity.node, identity.policies.clone(), entropy()).with_initial_sync(nodes);
        if identity.may_have_lost_policies {
            policies.on_lost_policies();
        } else if identity.policy_history == PolicyHistory::Incomplete {
            policies.on_lost_changes();
        }
        let control = Control::new(identity.node, layouts, policies, detector, runs, shards)
            .with_actor_gc(ActorGcMode::Automatic)
            .with_durability(settings.storage.durability);
        let saved = SavedPolicies { policies: identity.policies.clone(), history: identity.policy_history };
        let task = ControlTask::new(control, endpoint, settings, directory.clone(), saved, identity.removal, context);
        let thread = std::thread::Builder::new()
            .name("membership".into())
            .spawn(move || {
                // Spawn a task, because waking the future passed to `block_on` always costs a system call.
                let result = runtime.block_on(runtime.spawn(task.run()));
                result.expect("the control task panicked");
                runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
            })
            .map_err(|error| ServeError::Failed(format!("cannot start the control thread: {error}")))?;
        Ok((Self(thread), certificates))
    }

    /// Waits for the thread to exit, which it does once the lifecycle is `Stopped`.
    pub(crate) async fn join(self) -> Result<(), ServeError> {
        match tokio::task::spawn_blocking(move || self.0.join().is_ok()).await {
            Ok(true) => Ok(()),
            _ => Err(ServeError::Failed("the control thread panicked".into())),
        }
    }
}

/// Creates the thread's runtime and binds the detector endpoint on it.
fn bind_detector(
    settings: &Settings,
    identity: &NodeIdentity,
    tls: &TlsFiles,
) -> Result<(Runtime, DetectorEndpoint), ServeError> {
    let address = settings.membership_address().ok_or_else(ServeError::no_membership_port)?;
    let runtime = dunlin_runtime::executor::runtime();
    let runtime = runtime.map_err(|error| ServeError::Failed(format!("cannot start the control thread: {error}")))?;
    let bound = {
        let _entered = runtime.enter();
        DetectorEndpoint::bind(identity.layout.cluster, address, tls, identity.reset_key, identity.connection_key)
    };
    match bound {
        Ok(endpoint) => Ok((runtime, endpoint)),
        Err(error) => {
            // Dropping a runtime inside another runtime would panic.
            runtime.shutdown_background();
            Err(error.of_listener("membership address"))
        }
    }
}

/// Returns a randomly seeded generator.
pub(crate) fn entropy() -> Random {
    Random::from_seed(rand::random())
}
