//! OpenTelemetry spans for messages: one for the publish, and one per delivery until its outcome.
//!
//! Only a message with a sampled W3C `traceparent` attribute gets spans. The binary supplies the
//! tracer; without one, tracing costs a single check.

use crate::Clock;
use danube_core::{FaultKind, Offset, SubscriptionName, TopicName};
use danube_wire::record::Record;
use danube_wire::trace_context::{TRACEPARENT, TRACESTATE, TraceParent};
use opentelemetry::global::{BoxedSpan, BoxedTracer};
use opentelemetry::trace::{
    Span, SpanContext, SpanId, SpanKind, Status, TraceContextExt, TraceFlags, TraceId, TraceState,
    Tracer,
};
use opentelemetry::{Context, KeyValue};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Creates message spans if an OpenTelemetry tracer is configured.
#[derive(Debug, Clone, Default)]
pub struct Traces(Option<Arc<BoxedTracer>>);

/// The sampled trace context carried in a message's attributes.
#[derive(Debug, Clone)]
pub struct SampledTraceContext(SpanContext);

impl SampledTraceContext {
    /// Parses the W3C trace context attributes. Returns `None` if `traceparent` is invalid or not
    /// sampled.
    pub fn read(traceparent: &str, tracestate: Option<&str>) -> Option<SampledTraceContext> {
        let parent = TraceParent::parse(traceparent).filter(TraceParent::is_sampled)?;
        // An invalid `tracestate` is ignored, as W3C Trace Context specifies.
        let state = tracestate.and_then(|text| text.parse::<TraceState>().ok());
        Some(SampledTraceContext(SpanContext::new(
            TraceId::from_bytes(parent.trace_id),
            SpanId::from_bytes(parent.span_id),
            TraceFlags::new(parent.flags),
            true,
            state.unwrap_or_default(),
        )))
    }

    fn of(record: &Record) -> Option<SampledTraceContext> {
        SampledTraceContext::read(record.attribute(TRACEPARENT)?, record.attribute(TRACESTATE))
    }
}

impl Traces {
    pub fn new(tracer: Option<Arc<BoxedTracer>>) -> Traces {
        Traces(tracer)
    }

    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    fn span(
        tracer: &BoxedTracer,
        verb: &'static str,
        kind: SpanKind,
        topic: &TopicName,
        parent: &SampledTraceContext,
        start: SystemTime,
    ) -> BoxedSpan {
        let attributes = vec![
            KeyValue::new("messaging.system", "danube"),
            KeyValue::new("messaging.operation.name", verb),
            KeyValue::new("messaging.destination.name", topic.to_string()),
        ];
        let builder = tracer
            .span_builder(format!("{verb} {}", topic))
            .with_kind(kind)
            .with_start_time(start)
            .with_attributes(attributes);
        let parent = Context::new().with_remote_span_context(parent.0.clone());
        builder.start_with_context(tracer, &parent)
    }

    /// Records the span of a publish that has just finished and lasted `took`.
    pub fn published(
        &self,
        topic: &TopicName,
        parent: &SampledTraceContext,
        took: Duration,
        result: Result<Offset, FaultKind>,
    ) {
        let Some(tracer) = &self.0 else { return };
        let end = Clock::system();
        let start = end.checked_sub(took).unwrap_or(end);
        let mut span = Traces::span(tracer, "publish", SpanKind::Server, topic, parent, start);
        match result {
            Ok(offset) => span.set_attribute(offset_of(offset)),
            Err(kind) => span.set_status(Status::error(format!("{kind:?}"))),
        }
        span.end_with_timestamp(end);
    }

    /// Creates the tracker of delivery spans for one subscription.
    pub fn deliveries(&self) -> DeliverySpans {
        DeliverySpans { traces: self.clone(), open: BTreeMap::new() }
    }
}

/// Returns a message offset as a span attribute, saturating at `i64::MAX`.
fn offset_of(offset: Offset) -> KeyValue {
    KeyValue::new("messaging.danube.message.offset", i64::try_from(offset.0).unwrap_or(i64::MAX))
}

/// The open spans of a subscription's in-flight messages. The delivery window bounds their number.
#[derive(Debug)]
pub struct DeliverySpans {
    traces: Traces,
    open: BTreeMap<Offset, BoxedSpan>,
}

impl DeliverySpans {
    /// Starts a span for a message passed to a consumer's connection, if it carries a sampled trace
    /// context.
    pub fn begin(
        &mut self,
        topic: &TopicName,
        subscription: &SubscriptionName,
        offset: Offset,
        attempt: u32,
        record: &Record,
    ) {
        let Some(tracer) = &self.traces.0 else { return };
        let Some(parent) = SampledTraceContext::of(record) else { return };
        let kind = SpanKind::Producer;
        let mut span = Traces::span(tracer, "deliver", kind, topic, &parent, Clock::system());
        span.set_attribute(KeyValue::new(
            "messaging.destination.subscription.name",
            subscription.to_string(),
        ));
        span.set_attribute(offset_of(offset));
        span.set_attribute(KeyValue::new("messaging.danube.delivery.attempt", i64::from(attempt)));
        // A message released without an ack or nack still has a span open from its previous
        // delivery.
        self.end(offset, "given back");
        self.open.insert(offset, span);
    }

    /// Ends the span of the delivery at `offset`, if it has one. Any outcome but `ack` is marked as
    /// an error.
    pub fn end(&mut self, offset: Offset, outcome: &'static str) {
        if self.open.is_empty() {
            return;
        }
        if let Some(mut span) = self.open.remove(&offset) {
            span.set_attribute(KeyValue::new("messaging.danube.delivery.outcome", outcome));
            if outcome != "ack" {
                span.set_status(Status::error(outcome));
            }
            span.end();
        }
    }

    /// Ends all open delivery spans with `outcome`.
    pub fn end_all(&mut self, outcome: &'static str) {
        while let Some(offset) = self.open.first_key_value().map(|(offset, _)| *offset) {
            self.end(offset, outcome);
        }
    }
}
