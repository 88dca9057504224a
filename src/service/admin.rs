//! The services that need the control plane or the other nodes of a cluster.

use crate::admission::AdmissionService;
use crate::join::JoinServer;
use crate::layouts::service::LayoutService;
use crate::policies::{AccessAdmin, BackupRecords};
use crate::prefixes::PrefixAdmin;
use dunlin_runtime::cluster::reports::ReportExchange;
use dunlin_runtime::history::ClusterHistory;
use std::sync::Arc;

/// The services behind the routes for operators.
#[derive(Debug)]
pub struct AdminServices {
    /// Changes namespaces, users and tokens.
    pub access: AccessAdmin,
    /// Changes which peers the cluster admits.
    pub admission: Arc<AdmissionService>,
    /// Records completed backups.
    pub backups: BackupRecords,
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
