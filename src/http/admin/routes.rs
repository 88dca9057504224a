//! The operator routes, with their roles and error codes.

use super::losses::{CONFIRM, CONFIRMABLE};
use super::{access, admission, backup, commits, layout, metrics, namespaces, status, strong};
use crate::protocol::endpoint::{Endpoint, KEY, Scope};
use crate::routing::{BODY_ERRORS, KEY_ERRORS, ResponseHeader, Route};
use dunlin_api::{Code, Role};
use utoipa_axum::routes;

const HEALTH: Endpoint = Endpoint::new("health", Role::Public);
const METRICS: Endpoint = Endpoint::new("metrics", Role::Metrics);
const CLUSTER: Endpoint = Endpoint::new("cluster", Role::Metrics);
/// Clients need these routes to find the nodes of a key, so any grant allows them.
const DISCOVERY: Endpoint = Endpoint { scope: Scope::PerKey, ..CLUSTER };
const READER: Endpoint = Endpoint { role: Role::Read, ..DISCOVERY };
const ADMIN: Endpoint = Endpoint::new("admin", Role::Admin);
const SET_USER: Endpoint = Endpoint { parameters: &[access::IF_ABSENT], ..ADMIN };
const SET_NAMESPACE: Endpoint = Endpoint { parameters: &[CONFIRM, access::IF_ABSENT], ..ADMIN };

const CREDENTIALS_HEADERS: &[ResponseHeader] = &[ResponseHeader {
    name: "ETag",
    statuses: &[200],
    description: "Only for HEAD: changes with the users and tokens",
}];

const LAYOUT_ERRORS: &[Code] = &[Code::PreconditionFailed];
const PERSIST_ERRORS: &[Code] = &[Code::DiskFull, Code::OutcomeUnknown];
const POLICY_ERRORS: &[Code] = &[Code::DiskFull, Code::LimitExceeded, Code::OutcomeUnknown];
const STRONG_ERRORS: &[Code] = &[Code::TooFewReplicas, Code::PreconditionFailed];
const NODE_ERRORS: &[Code] = &[Code::NotFound, Code::PreconditionFailed];
const NAME_ERRORS: &[Code] = &[Code::KeyEncoding];
const REMOVE_ADMIN_ERRORS: &[Code] = &[Code::NotFound, Code::PreconditionFailed];
const NAMESPACE_ERRORS: &[&[Code]] =
    &[NAME_ERRORS, BODY_ERRORS, POLICY_ERRORS, STRONG_ERRORS, &[Code::NamespaceNotEmpty, Code::ConfirmationRequired]];
const USER_ERRORS: &[&[Code]] = &[NAME_ERRORS, BODY_ERRORS, POLICY_ERRORS, &[Code::NotFound]];

pub(crate) fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::new(HEALTH, routes!(status::get_liveness)),
        Route::new(HEALTH, routes!(status::get_readiness)),
        Route::new(METRICS, routes!(metrics::get_metrics)),
        Route::new(DISCOVERY, routes!(status::get_cluster)),
        Route::new(CLUSTER, routes!(status::get_node_reports)),
        Route::new(status::HISTORY, routes!(status::get_history)).errors(&[&[Code::NotFound]]),
        Route::new(CLUSTER, routes!(status::get_events)),
        Route::new(DISCOVERY, routes!(status::get_caller)),
        Route::new(DISCOVERY, routes!(status::get_ring)),
        Route::new(Endpoint { parameters: &[KEY], ..DISCOVERY }, routes!(status::get_key_placement))
            .errors(&[KEY_ERRORS]),
        Route::new(CLUSTER, routes!(status::get_partitions)),
        Route::new(ADMIN, routes!(layout::create_ticket)).errors(&[BODY_ERRORS, LAYOUT_ERRORS, POLICY_ERRORS]),
        Route::new(ADMIN, routes!(admission::list_tickets)),
        Route::new(ADMIN, routes!(admission::revoke_ticket)).errors(&[NAME_ERRORS, POLICY_ERRORS, &[Code::NotFound]]),
        Route::new(ADMIN, routes!(admission::list_revoked_nodes)),
        Route::new(ADMIN, routes!(admission::revoke_node)).errors(&[NAME_ERRORS, POLICY_ERRORS, NODE_ERRORS]),
        Route::new(ADMIN, routes!(admission::readmit_node)).errors(&[NAME_ERRORS, POLICY_ERRORS, NODE_ERRORS]),
        Route::new(ADMIN, routes!(admission::list_authorities)).errors(&[&[Code::PreconditionFailed]]),
        Route::new(ADMIN, routes!(admission::rotate_secrets)).errors(&[POLICY_ERRORS, &[Code::PreconditionFailed]]),
        Route::new(ADMIN, routes!(layout::get_layout)),
        Route::new(ADMIN, routes!(layout::stage_change)).errors(&[BODY_ERRORS, LAYOUT_ERRORS, &[Code::DiskFull]]),
        Route::new(ADMIN, routes!(layout::discard_changes)).errors(&[&[Code::DiskFull]]),
        Route::new(layout::FORCEABLE, routes!(layout::get_plan)).errors(&[LAYOUT_ERRORS, &[Code::DiskFull]]),
        Route::new(layout::APPLY, routes!(layout::apply_changes)).errors(&[LAYOUT_ERRORS, PERSIST_ERRORS]),
        Route::new(layout::FORCEABLE, routes!(layout::revert_change)).errors(&[LAYOUT_ERRORS, PERSIST_ERRORS]),
        Route::new(ADMIN, routes!(layout::pause_transfers)).errors(&[LAYOUT_ERRORS, PERSIST_ERRORS]),
        Route::new(ADMIN, routes!(layout::resume_transfers)).errors(&[LAYOUT_ERRORS, PERSIST_ERRORS]),
        Route::new(ADMIN, routes!(layout::upgrade_cluster)).errors(&[LAYOUT_ERRORS, PERSIST_ERRORS]),
        Route::new(ADMIN, routes!(strong::force_recovery)).errors(&[BODY_ERRORS, POLICY_ERRORS, STRONG_ERRORS]),
        Route::new(ADMIN, routes!(access::get_authentication)),
        Route::new(ADMIN, routes!(access::set_authentication)).errors(&[
            BODY_ERRORS,
            POLICY_ERRORS,
            &[Code::PreconditionFailed],
        ]),
        Route::new(ADMIN, routes!(access::list_users)),
        Route::new(SET_USER, routes!(access::set_user)).errors(USER_ERRORS).errors(&[&[Code::PreconditionFailed]]),
        Route::new(ADMIN, routes!(access::update_user)).errors(USER_ERRORS),
        Route::new(ADMIN, routes!(access::remove_user)).errors(&[NAME_ERRORS, POLICY_ERRORS, REMOVE_ADMIN_ERRORS]),
        Route::new(ADMIN, routes!(access::list_tokens)),
        Route::new(ADMIN, routes!(access::create_token)).errors(&[BODY_ERRORS, POLICY_ERRORS]),
        Route::new(ADMIN, routes!(access::revoke_token)).errors(&[NAME_ERRORS, POLICY_ERRORS, REMOVE_ADMIN_ERRORS]),
        Route::new(ADMIN, routes!(access::list_certificates)),
        Route::new(ADMIN, routes!(access::register_certificate)).errors(&[NAME_ERRORS, BODY_ERRORS, POLICY_ERRORS]),
        Route::new(ADMIN, routes!(access::revoke_certificate)).errors(&[NAME_ERRORS, POLICY_ERRORS, &[Code::NotFound]]),
        Route::new(ADMIN, routes!(backup::export_credentials)).headers(CREDENTIALS_HEADERS),
        Route::new(ADMIN, routes!(backup::import_credentials)).errors(&[BODY_ERRORS, POLICY_ERRORS]),
        Route::new(ADMIN, routes!(backup::record_backup)).errors(&[BODY_ERRORS, POLICY_ERRORS]),
        Route::new(ADMIN, routes!(backup::forget_backup)).errors(&[BODY_ERRORS, POLICY_ERRORS]),
        Route::new(ADMIN, routes!(backup::set_restore)).errors(&[
            NAME_ERRORS,
            BODY_ERRORS,
            POLICY_ERRORS,
            &[Code::PreconditionFailed],
        ]),
        Route::new(ADMIN, routes!(backup::remove_restore)).errors(&[NAME_ERRORS, POLICY_ERRORS, &[Code::NotFound]]),
        Route::new(ADMIN, routes!(backup::get_restore)),
    ];
    routes.extend(namespace_routes());
    routes.extend(commits::routes());
    routes
}

fn namespace_routes() -> Vec<Route> {
    vec![
        Route::new(ADMIN, routes!(namespaces::list_namespaces)),
        Route::new(READER, routes!(namespaces::list_readable_namespaces)),
        Route::new(CONFIRMABLE, routes!(namespaces::update_namespaces))
            .errors(NAMESPACE_ERRORS)
            .errors(&[&[Code::NotFound]]),
        Route::new(ADMIN, routes!(namespaces::get_effective_settings)).errors(&[NAME_ERRORS]),
        Route::new(SET_NAMESPACE, routes!(namespaces::set_namespace)).errors(NAMESPACE_ERRORS),
        Route::new(SET_NAMESPACE, routes!(namespaces::update_namespace)).errors(NAMESPACE_ERRORS),
        Route::new(CONFIRMABLE, routes!(namespaces::remove_namespace)).errors(&[
            NAME_ERRORS,
            POLICY_ERRORS,
            STRONG_ERRORS,
            &[Code::NotFound, Code::NamespaceNotEmpty, Code::ConfirmationRequired],
        ]),
    ]
}
