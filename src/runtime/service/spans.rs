//! OpenTelemetry spans for the calls that a coordinator makes to replicas.

use super::core_handle::CoreHandle;
use dunlin_api::ClusterStatus;
use dunlin_core::replication::{CallKind, Command, Explain, Explanation, Outcome, ReplicaCall};
use opentelemetry::trace::{Span, SpanKind, TraceContextExt, Tracer};
use opentelemetry::{Context, KeyValue, global};
use std::time::{Duration, SystemTime};

/// Executes a command. If the current span is sampled, records a child span for each call to a replica. The explanation is
/// returned only if the command requested it.
pub(super) async fn execute_traced(core: &CoreHandle, mut command: Command) -> (Outcome, Option<Explanation>) {
    if !Context::current().span().span_context().is_sampled() {
        return core.execute(command).await.split_explanation();
    }
    let requested = std::mem::replace(&mut command.options.explain, Explain::Yes);
    let started = SystemTime::now();
    let (outcome, explanation) = core.execute(command).await.split_explanation();
    if let Some(explanation) = &explanation {
        explanation.calls.iter().for_each(|call| record_span(call, explanation, started, &core.status()));
    }
    (outcome, explanation.filter(|_| requested == Explain::Yes))
}

fn record_span(call: &ReplicaCall, explanation: &Explanation, started: SystemTime, status: &ClusterStatus) {
    let name = match call.kind {
        CallKind::State => "replica read",
        CallKind::Copy => "replica write",
        CallKind::Hint(_) => "hint write",
    };
    let at = |us| started + Duration::from_micros(us);
    let attributes = [
        KeyValue::new("server.address", status.name_of(call.node)),
        KeyValue::new("dunlin.coordinator", status.name_of(explanation.coordinator)),
        KeyValue::new("dunlin.responded", call.responded_us.is_some()),
    ];
    let tracer = global::tracer("dunlin");
    let span = tracer.span_builder(name).with_kind(SpanKind::Client).with_attributes(attributes);
    let mut span = span.with_start_time(at(call.sent_us)).start(&tracer);
    span.end_with_timestamp(at(call.responded_us.unwrap_or(explanation.took_us)));
}
