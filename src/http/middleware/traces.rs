//! OpenTelemetry tracing with one server span per request, exported over OTLP (docs/guide/monitoring.md).

use crate::protocol::response::Response;
use hyper::Request;
use hyper::body::Incoming;
use opentelemetry::trace::{FutureExt, SpanKind, Status, TraceContextExt, Tracer};
use opentelemetry::{Context, KeyValue, global};
use opentelemetry_http::HeaderExtractor;
use opentelemetry_otlp::{ExporterBuildError, SpanExporter};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::SdkTracerProvider;
use std::env;
use std::time::Duration;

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
        let exporter = SpanExporter::builder().with_http().build()?;
        let provider = SdkTracerProvider::builder().with_batch_exporter(exporter).build();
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

/// Runs `handle` in a server span. The parent span comes from the request's `traceparent` header.
pub(crate) async fn traced(
    request: Request<Incoming>,
    handle: impl AsyncFnOnce(Request<Incoming>) -> Response,
) -> Response {
    let parent = global::get_text_map_propagator(|propagator| propagator.extract(&HeaderExtractor(request.headers())));
    let tracer = global::tracer("dunlin");
    let span = tracer.span_builder("request").with_kind(SpanKind::Server).start_with_context(&tracer, &parent);
    let context = parent.with_span(span);
    let response = handle(request).with_context(context.clone()).await;
    let span = context.span();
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
