//! Exports the spans of requests over OTLP. OpenTelemetry's environment variables say where to, under which name and how many.

use std::time::Duration;

use d_engine::trace::{REQUESTS, TraceContext, TraceIds, set_trace_ids};
use opentelemetry::Context;
use opentelemetry::trace::{
    SpanContext, SpanId, Status, TraceContextExt as _, TraceFlags, TraceId, TraceState, TracerProvider as _,
};
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing::{Level, Span, Subscriber};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::registry::LookupSpan;

use crate::common::failure::Failure;

const SERVICE: &str = "d-engine";
/// Time for the last spans to leave.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// The exporter; sends what it still has when it is dropped.
pub(super) struct Export(SdkTracerProvider);

impl Drop for Export {
    fn drop(&mut self) {
        if let Err(error) = self.0.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::warn!(%error, "cannot export the remaining spans");
        }
    }
}

/// What exports spans; `None` unless a variable names a collector.
pub(super) fn begin<S>() -> Result<Option<(impl Layer<S>, Export)>, Failure>
where
    S: Subscriber + for<'span> LookupSpan<'span>,
{
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    if !is_on(variable) {
        return Ok(None);
    }
    let protocols = ["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"];
    if let Some(other) = protocols.into_iter().find_map(variable).filter(|protocol| protocol != "grpc") {
        let why = format!(
            "OTEL_EXPORTER_OTLP_PROTOCOL is {other}, but only grpc is supported (port 4317 on most collectors)"
        );
        return Err(Failure::usage(why).next("OTEL_EXPORTER_OTLP_PROTOCOL=grpc d-engine serve"));
    }
    let exporter = SpanExporter::builder().with_tonic().build();
    let exporter = exporter.map_err(|error| Failure::usage(format!("cannot export traces: {error}")))?;
    let has_name = variable("OTEL_SERVICE_NAME").is_some()
        || variable("OTEL_RESOURCE_ATTRIBUTES").is_some_and(|attributes| attributes.contains("service.name="));
    let resource = Resource::builder();
    let resource = if has_name { resource } else { resource.with_service_name(SERVICE) };
    let provider = SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource.build()).build();
    set_trace_ids(OpenTelemetry);
    let requests = Targets::new().with_target(REQUESTS, Level::DEBUG);
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer(SERVICE));
    let layer = layer.with_location(false).with_threads(false).with_target(false).with_tracked_inactivity(false);
    Ok(Some((layer.with_filter(requests), Export(provider))))
}

/// Without a collector that somebody has named, each node would look for one on its own machine.
fn is_on(variable: impl Fn(&str) -> Option<String>) -> bool {
    let is = |name, value: &str| variable(name).is_some_and(|set| set.eq_ignore_ascii_case(value));
    let endpoints = ["OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"];
    let is_wanted = endpoints.into_iter().any(|name| variable(name).is_some()) || is("OTEL_TRACES_EXPORTER", "otlp");
    is_wanted && !is("OTEL_SDK_DISABLED", "true") && !is("OTEL_TRACES_EXPORTER", "none")
}

struct OpenTelemetry;

impl TraceIds for OpenTelemetry {
    fn begin(&self, span: &Span, name: &str, parent: Option<TraceContext>) -> Option<TraceContext> {
        span.record("otel.name", name).record("otel.kind", "server");
        if let Some(TraceContext { trace_id, span_id, flags }) = parent {
            let (trace_id, span_id) = (TraceId::from(trace_id), SpanId::from(span_id));
            let caller = SpanContext::new(trace_id, span_id, TraceFlags::new(flags), true, TraceState::default());
            // An error: the span is not exported.
            let _ = span.set_parent(Context::new().with_remote_span_context(caller));
        }
        context_of(span)
    }

    fn current(&self) -> Option<TraceContext> {
        context_of(&Span::current())
    }

    fn failed(&self, span: &Span, why: &str) {
        span.set_status(Status::error(why.to_owned()));
    }
}

fn context_of(span: &Span) -> Option<TraceContext> {
    let context = span.context();
    let span = context.span();
    let ids = span.span_context();
    ids.is_valid().then(|| TraceContext {
        trace_id: u128::from_be_bytes(ids.trace_id().to_bytes()),
        span_id: u64::from_be_bytes(ids.span_id().to_bytes()),
        flags: ids.trace_flags().to_u8(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_exported_once_a_collector_is_named() {
        let with = |set: &[(&str, &str)]| {
            is_on(|name| set.iter().find(|(other, _)| *other == name).map(|(_, value)| (*value).to_owned()))
        };
        let endpoint = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4317");
        assert!(!with(&[]) && !with(&[("OTEL_SERVICE_NAME", "store")]));
        assert!(with(&[endpoint]) && with(&[("OTEL_TRACES_EXPORTER", "otlp")]));
        assert!(
            !with(&[endpoint, ("OTEL_SDK_DISABLED", "true")]) && !with(&[endpoint, ("OTEL_TRACES_EXPORTER", "none")])
        );
    }
}
