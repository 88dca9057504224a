//! `GET /metrics`, in the Prometheus text format or as OpenMetrics.

use super::status::status_with_outliers;
use crate::protocol::accept::Accept;
use crate::protocol::response::{self, Response};
use crate::routing::ApiRequest;
use dunlin_runtime::telemetry::metrics::CONTENT_TYPE as OPEN_METRICS;
use dunlin_service::usage::UsageScope;
use hyper::StatusCode;

const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Get Prometheus metrics
#[utoipa::path(get, path = "/metrics", tag = "status", responses(
    (status = 200, description = "The Prometheus text format, or OpenMetrics if `Accept` prefers it",
        content((String = PROMETHEUS_TEXT), (String = OPEN_METRICS))),
))]
pub(super) async fn get_metrics(request: ApiRequest) -> Response {
    let service = &request.state.service;
    let tls = &request.state.tls;
    let usage = service.namespace_usage(UsageScope::Local).await;
    service.metrics().observe_namespaces(&service.authenticator().rules().namespaces, &usage);
    service.metrics().certificate("http", tls.as_ref().map(|tls| tls.expires_at()));
    let text = service.metrics().render(&status_with_outliers(&request));
    let mut response = if Accept::parse(&request.head.headers).prefers(OPEN_METRICS, PROMETHEUS_TEXT) {
        response::with_body(StatusCode::OK, OPEN_METRICS, text)
    } else {
        response::with_body(StatusCode::OK, PROMETHEUS_TEXT, to_prometheus_text(&text))
    };
    response::set_revalidate(&mut response);
    response
}

/// Converts the output of `prometheus-client`, which has only OpenMetrics and writes `HELP` before `TYPE`. The samples
/// stay the same. The Prometheus format names a counter with its suffix, and has no `info` type, `UNIT` or `EOF`.
fn to_prometheus_text(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len());
    let mut help = "";
    for line in open_metrics.lines() {
        let comment = |keyword| line.strip_prefix(keyword)?.split_once(' ');
        if let Some((_, description)) = comment("# HELP ") {
            help = description;
        } else if let Some((name, kind)) = comment("# TYPE ") {
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                _ => ("", kind),
            };
            text += &format!("# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}\n");
        } else if !line.starts_with('#') {
            text.extend([line, "\n"]);
        }
    }
    text
}
