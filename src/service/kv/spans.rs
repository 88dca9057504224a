//! OpenTelemetry spans for the calls that a request makes to replicas. Without the feature `otlp`, none are recorded.

use dunlin_core::replication::{Explain, Explanation, Outcome};
use dunlin_runtime::handle::CoreHandle;
use std::time::SystemTime;

/// Records a child of the current span for each call of one command, if that span is sampled.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CallSpans {
    requested: Explain,
    started: Option<SystemTime>,
}

impl CallSpans {
    /// Sets the `explain` option of a command if the current span is sampled.
    pub(super) fn start(explain: &mut Explain) -> CallSpans {
        let spans = CallSpans { requested: *explain, started: exporter::is_sampled().then(SystemTime::now) };
        if spans.started.is_some() {
            *explain = Explain::Yes;
        }
        spans
    }

    /// Records the spans. Returns the plain outcome, and the explanation if the client has requested it.
    #[inline]
    pub(super) fn finish(self, outcome: Outcome, core: &CoreHandle) -> (Outcome, Option<Explanation>) {
        let Outcome::Explained(outcome, explanation) = outcome else { return (outcome, None) };
        if let Some(started) = self.started {
            exporter::record(&explanation, started, core);
        }
        (*outcome, (self.requested == Explain::Yes).then_some(explanation))
    }
}

#[cfg(not(feature = "otlp"))]
mod exporter {
    use super::{CoreHandle, Explanation, SystemTime};

    pub(super) fn is_sampled() -> bool {
        false
    }

    pub(super) fn record(_: &Explanation, _: SystemTime, _: &CoreHandle) {}
}

#[cfg(feature = "otlp")]
mod exporter {
    use super::{CoreHandle, Explanation, SystemTime};
    use dunlin_core::replication::CallKind;
    use opentelemetry::trace::{Span, SpanKind, TraceContextExt, Tracer};
    use opentelemetry::{Context, KeyValue, global};
    use std::time::Duration;

    pub(super) fn is_sampled() -> bool {
        Context::current().span().span_context().is_sampled()
    }

    pub(super) fn record(explanation: &Explanation, started: SystemTime, core: &CoreHandle) {
        let status = core.status();
        let tracer = global::tracer("dunlin");
        let at = |us| started + Duration::from_micros(us);
        for call in &explanation.calls {
            let mut attributes = vec![
                KeyValue::new("server.address", status.name_of(call.node)),
                KeyValue::new("dunlin.coordinator", status.name_of(explanation.coordinator)),
                KeyValue::new("dunlin.responded", call.responded_us.is_some()),
            ];
            if let Some(round) = call.round {
                attributes.push(KeyValue::new("dunlin.round", i64::from(round.number)));
                attributes.push(KeyValue::new("dunlin.from", status.name_of(round.sender)));
            }
            let name = match &call.kind {
                CallKind::State => "replica read",
                CallKind::Copy => "replica write",
                CallKind::Hint(_) => "hint write",
                CallKind::Propose(step) => {
                    attributes.push(KeyValue::new("dunlin.step", step.clone()));
                    "propose"
                }
                CallKind::Prepare => "replica prepare",
                CallKind::Accept => "replica accept",
                CallKind::Forward => "forward",
                CallKind::List => "replica list",
            };
            let span = tracer.span_builder(name).with_kind(SpanKind::Client).with_attributes(attributes);
            let mut span = span.with_start_time(at(call.sent_us)).start(&tracer);
            span.end_with_timestamp(at(call.responded_us.unwrap_or(explanation.took_us)));
        }
    }
}
