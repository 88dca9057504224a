//! Traces for a collector that speaks OTLP: one span for each request, and below it one for each node that its coordinator asked, as
//! `?explain=1` would tell. Behind the feature `otlp`; docs/operations.md says how to use it.

use super::answer::Response;
use super::core::CoreHandle;
use super::route::Found;
use crate::replication::{CallKind, Command, Explain, Explanation, Outcome, ReplicaCall};
use crate::runtime::telemetry::status::ClusterStatus;
use hyper::Request;
use hyper::body::Incoming;
use opentelemetry::trace::{FutureExt, Span, SpanKind, Status, TraceContextExt, Tracer};
use opentelemetry::{Context, KeyValue, global};
use opentelemetry_http::HeaderExtractor;
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::SdkTracerProvider;
use std::env;
use std::time::{Duration, SystemTime};

/// Where the collector is. Without either there are no traces.
const ENDPOINTS: [&str; 2] = ["OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"];

/// Whose spans they are.
const SCOPE: &str = "dunlin";

/// How long the last spans may hold a process at its end.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The traces of this process, sent from a thread of their own.
#[derive(Debug)]
pub struct Traces(SdkTracerProvider);

impl Traces {
    /// None if the environment names no collector. How many requests are traced, for whom, and everything else, it says by
    /// OpenTelemetry's names.
    pub fn start() -> Result<Option<Traces>, String> {
        if ENDPOINTS.iter().all(|name| env::var_os(name).is_none()) {
            return Ok(None);
        }
        let exporter = SpanExporter::builder().with_http().build().map_err(|error| error.to_string())?;
        let provider = SdkTracerProvider::builder().with_batch_exporter(exporter).build();
        global::set_tracer_provider(provider.clone());
        global::set_text_map_propagator(TraceContextPropagator::new());
        Ok(Some(Traces(provider)))
    }

    /// Sends what is left.
    pub fn shutdown(self) {
        if let Err(error) = self.0.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::warn!(%error, "the last traces were not sent");
        }
    }
}

/// Answers a request within a span, below the one that its client names in `traceparent`.
pub(super) async fn traced(
    request: Request<Incoming>,
    answer: impl AsyncFnOnce(Request<Incoming>) -> Response,
) -> Response {
    let operation = Found::of(request.method().as_str(), request.uri().path()).operation();
    let above = global::get_text_map_propagator(|propagator| propagator.extract(&HeaderExtractor(request.headers())));
    let tracer = global::tracer(SCOPE);
    let span = tracer.span_builder(operation).with_kind(SpanKind::Server).start_with_context(&tracer, &above);
    let context = above.with_span(span);
    let response = answer(request).with_context(context.clone()).await;
    let span = context.span();
    span.set_attribute(KeyValue::new("http.response.status_code", i64::from(response.status().as_u16())));
    if response.status().is_server_error() {
        span.set_status(Status::error(""));
    }
    span.end();
    response
}

/// Asks the core, and tells who took part if the request is traced. The account is for the client only if it wanted one.
pub(super) async fn ask(core: &CoreHandle, mut command: Command) -> (Outcome, Option<Explanation>) {
    if !Context::current().span().span_context().is_sampled() {
        return core.execute(command).await.split_explanation();
    }
    let wanted = std::mem::replace(&mut command.options.explain, Explain::Yes);
    let began = SystemTime::now();
    let (outcome, explanation) = core.execute(command).await.split_explanation();
    if let Some(explanation) = &explanation {
        explanation.calls.iter().for_each(|part| tell(part, explanation, began, &core.status()));
    }
    (outcome, explanation.filter(|_| wanted == Explain::Yes))
}

fn tell(part: &ReplicaCall, explanation: &Explanation, began: SystemTime, status: &ClusterStatus) {
    let purpose = match part.kind {
        CallKind::State => "ask state",
        CallKind::Copy => "ask copy",
        CallKind::Hint(_) => "ask hint",
    };
    let at = |us| began + Duration::from_micros(us);
    let attributes = [
        KeyValue::new("server.address", status.name_of(part.node)),
        KeyValue::new("dunlin.coordinator", status.name_of(explanation.coordinator)),
        KeyValue::new("dunlin.answered", part.responded_us.is_some()),
    ];
    let tracer = global::tracer(SCOPE);
    let span = tracer.span_builder(purpose).with_kind(SpanKind::Client).with_attributes(attributes);
    let mut span = span.with_start_time(at(part.sent_us)).start(&tracer);
    span.end_with_timestamp(at(part.responded_us.unwrap_or(explanation.took_us)));
}
