//! OpenTelemetry tracing with one server span per request, exported over OTLP (docs/guide/monitoring.md).

use crate::protocol::response::Response;
use dunlin_host::process::log_throttle::LogThrottle;
use hyper::Request;
use hyper::body::Incoming;
use opentelemetry::trace::{FutureExt, SpanKind, Status, TraceContextExt, Tracer};
use opentelemetry::{Context, Key, KeyValue, global};
use opentelemetry_http::HeaderExtractor;
use opentelemetry_otlp::ExporterBuildError;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use std::env;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Tracing is enabled if one of these environment variables is set.
const ENDPOINTS: [&str; 2] = ["OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"];

/// Maximum time that exporting the remaining spans may delay the exit of the process.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The process-wide span exporter. It runs on its own thread.
#[derive(Debug)]
pub struct Traces(SdkTracerProvider);

impl Traces {
    /// Starts the exporter, or returns `None` if no collector is configured. Sampling and all other options come from the
    /// standard `OTEL_*` environment variables.
    pub fn start() -> Result<Option<Traces>, ExporterBuildError> {
        if ENDPOINTS.iter().all(|name| env::var_os(name).is_none()) {
            return Ok(None);
        }
        let otlp = opentelemetry_otlp::SpanExporter::builder().with_http().build()?;
        let exporter = Exporter { otlp, warnings: Mutex::default() };
        let provider = SdkTracerProvider::builder().with_resource(resource()).with_batch_exporter(exporter).build();
        global::set_tracer_provider(provider.clone());
        global::set_text_map_propagator(TraceContextPropagator::new());
        Ok(Some(Traces(provider)))
    }

    /// Exports the remaining spans and stops the exporter.
    pub fn shutdown(self) {
        if let Err(error) = self.0.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::warn!(%error, "failed to export the remaining trace spans");
        }
    }
}

/// Describes this process. The service is named `dunlin` unless the environment sets a name.
fn resource() -> Resource {
    let detected = Resource::builder().build();
    match detected.get(&Key::new("service.name")) {
        Some(name) if !name.as_str().starts_with("unknown_service") => detected,
        _ => Resource::builder().with_service_name("dunlin").build(),
    }
}

/// An OTLP exporter that logs its failures, which the SDK would discard.
#[derive(Debug)]
struct Exporter {
    otlp: opentelemetry_otlp::SpanExporter,
    warnings: Mutex<LogThrottle>,
}

impl SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.otlp.export(batch).await;
        if let Err(error) = &result
            && self.warnings.lock().unwrap_or_else(PoisonError::into_inner).allows(Instant::now())
        {
            tracing::warn!(%error, "cannot export trace spans; check that the endpoint accepts OTLP over plain HTTP");
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.otlp.set_resource(resource);
    }
}

/// Runs `handle` in a server span of `node`. The parent span comes from the request's `traceparent` header.
pub(crate) async fn traced(
    node: &str,
    request: Request<Incoming>,
    handle: impl AsyncFnOnce(Request<Incoming>) -> Response,
) -> Response {
    let parent = global::get_text_map_propagator(|propagator| propagator.extract(&HeaderExtractor(request.headers())));
    let tracer = global::tracer("dunlin");
    let span = tracer.span_builder("request").with_kind(SpanKind::Server).start_with_context(&tracer, &parent);
    let context = parent.with_span(span);
    let response = handle(request).with_context(context.clone()).await;
    let span = context.span();
    span.set_attribute(KeyValue::new("dunlin.node", node.to_owned()));
    span.set_attribute(KeyValue::new("http.response.status_code", i64::from(response.status().as_u16())));
    if response.status().is_server_error() {
        span.set_status(Status::error(""));
    }
    span.end();
    response
}

/// Names the span of the current request, once routing has determined the operation.
pub(crate) fn set_operation(operation: &'static str) {
    Context::current().span().update_name(operation);
}
