//! The services that need the control plane or the other nodes of a cluster.

use crate::admission::AdmissionService;
use crate::join::JoinServer;
use crate::layouts::service::LayoutService;
use crate::policies::{AccessAdmin, Claims};
use crate::prefixes::PrefixAdmin;
use dunlin_host::data_dir::DataDir;
use dunlin_host::settings::Settings;
use dunlin_runtime::cluster::reports::ReportExchange;
use dunlin_runtime::history::ClusterHistory;
use dunlin_runtime::shard::builder::Drivers;
use std::sync::Arc;

/// The services behind the routes for operators.
#[derive(Debug)]
pub struct AdminServices {
    /// Changes namespaces, users and tokens, and records backups.
    pub access: AccessAdmin,
    /// Changes which peers the cluster admits.
    pub admission: Arc<AdmissionService>,
    /// Orders the conditional creations of users and namespaces.
    pub claims: Claims,
    /// The recent measurements and events of all nodes.
    pub history: Arc<ClusterHistory>,
    /// Creates tickets.
    pub issuer: Arc<JoinServer>,
    /// Changes the layout.
    pub layouts: LayoutService,
    /// Changes the schemas of prefixes.
    pub prefixes: PrefixAdmin,
    /// Queries the other nodes.
    pub reports: Arc<ReportExchange>,
}

impl AdminServices {
    /// Adds the remaining services to those that a node already needs while it starts.
    pub fn new(
        settings: &Settings,
        directory: &DataDir,
        drivers: &Drivers,
        access: AccessAdmin,
        admission: Arc<AdmissionService>,
        history: Arc<ClusterHistory>,
        issuer: Arc<JoinServer>,
    ) -> AdminServices {
        let AdmissionService { control, cluster, .. } = &*admission;
        let me = cluster.borrow().view.me;
        AdminServices {
            claims: access.claims(me),
            layouts: LayoutService::new(control.clone(), cluster.clone(), drivers, settings, directory),
            prefixes: PrefixAdmin::new(control.clone(), cluster.clone(), settings),
            reports: Arc::clone(&drivers.reports),
            access,
            admission,
            history,
            issuer,
        }
    }
}
