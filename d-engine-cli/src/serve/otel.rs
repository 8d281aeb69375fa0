//! Exports request spans over OTLP. OpenTelemetry's environment variables set the endpoint, service name and sampling.

use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use d_engine::trace::{REQUESTS, TraceContext, TraceIds, set_trace_ids};
use d_engine_net::port::{read_certificates, read_identity};
use opentelemetry::Context;
use opentelemetry::trace::{
    SpanContext, SpanId, Status, TraceContextExt as _, TraceFlags, TraceId, TraceState, TracerProvider as _,
};
use opentelemetry_otlp::tonic_types::transport::{Certificate, ClientTlsConfig, Identity};
use opentelemetry_otlp::{SpanExporter, WithTonicConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData};
use tracing::{Level, Span, Subscriber};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::registry::LookupSpan;

use super::log::{info, warn};
use crate::common::failure::Failure;
use crate::common::input::read_text;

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
    let setting =
        |name: &str| ["TRACES_", ""].iter().find_map(|of| variable(&format!("OTEL_EXPORTER_OTLP_{of}{name}")));
    if let Some(other) = setting("PROTOCOL").filter(|protocol| protocol != "grpc") {
        let why = format!(
            "OTEL_EXPORTER_OTLP_PROTOCOL is {other}, but only grpc is supported (port 4317 on most collectors)"
        );
        return Err(Failure::usage(why).next("OTEL_EXPORTER_OTLP_PROTOCOL=grpc d-engine serve"));
    }
    let exporter = exporter(setting).map_err(|why| {
        Failure::usage(format!("cannot export traces: {why}")).next("OTEL_SDK_DISABLED=true d-engine serve …")
    })?;
    let exporter = Logged { exporter, last_error: Mutex::new(None) };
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

/// `setting` looks up an `OTEL_EXPORTER_OTLP_*` variable. The library reads none of the certificate variables, and trusts no CA by
/// default.
fn exporter(setting: impl Fn(&str) -> Option<String>) -> Result<SpanExporter, String> {
    let builder = SpanExporter::builder().with_tonic();
    if !uses_tls(&setting) {
        return builder.build().map_err(|error| error.to_string());
    }
    let (mut tls, hint) = match setting("CERTIFICATE") {
        Some(ca) => (ClientTlsConfig::new().ca_certificate(Certificate::from_pem(certificates(&ca)?)), ""),
        None => (
            ClientTlsConfig::new().with_native_roots(),
            "; if this system has no CA certificates, set OTEL_EXPORTER_OTLP_CERTIFICATE",
        ),
    };
    match (setting("CLIENT_CERTIFICATE"), setting("CLIENT_KEY")) {
        (Some(certificate), Some(key)) => {
            read_identity(Path::new(&certificate), Path::new(&key))?;
            let (_, key) = read_text(Some(Path::new(&key)), "the key").map_err(|failure| failure.why)?;
            tls = tls.identity(Identity::from_pem(certificates(&certificate)?, key));
        }
        (None, None) => {}
        _ => {
            return Err("set both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY, or neither"
                .to_owned());
        }
    }
    builder.with_tls_config(tls).build().map_err(|error| format!("{error}{hint}"))
}

fn uses_tls(setting: impl Fn(&str) -> Option<String>) -> bool {
    setting("ENDPOINT").is_some_and(|endpoint| match endpoint.split_once("://") {
        Some((scheme, _)) => scheme.eq_ignore_ascii_case("https"),
        None => !setting("INSECURE").is_some_and(|insecure| insecure.eq_ignore_ascii_case("true")),
    })
}

/// Converts a certificate file in any format that a node accepts to PEM. The library silently skips what it cannot parse.
fn certificates(path: &str) -> Result<String, String> {
    let mut pem = String::new();
    for der in read_certificates(Path::new(path))? {
        pem += &format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", STANDARD.encode(&der));
    }
    Ok(pem)
}

/// Logs when exports start to fail, fail for a new reason, or succeed again. The SDK discards these errors.
#[derive(Debug)]
struct Logged {
    exporter: SpanExporter,
    last_error: Mutex<Option<String>>,
}

impl opentelemetry_sdk::trace::SpanExporter for Logged {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let exported = self.exporter.export(batch).await;
        let error = exported.as_ref().err().map(|error| match error {
            OTelSdkError::InternalFailure(why) => why.clone(),
            error => error.to_string(),
        });
        let mut last_error = self.last_error.lock().unwrap_or_else(PoisonError::into_inner);
        match &error {
            _ if error == *last_error => {}
            Some(why) => warn(format_args!("cannot export spans to the OpenTelemetry collector: {why}")),
            None => info("exporting spans to the OpenTelemetry collector again"),
        }
        *last_error = error;
        exported
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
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

    #[test]
    fn an_endpoint_without_a_scheme_uses_tls_unless_it_is_declared_insecure() {
        let with = |endpoint: &str, insecure: &str| {
            uses_tls(|name| Some(if name == "ENDPOINT" { endpoint } else { insecure }.to_owned()))
        };
        assert!(with("https://c:4317", "true") && with("c:4317", "false"));
        assert!(!with("http://c:4317", "false") && !with("c:4317", "TRUE") && !uses_tls(|_| None));
    }
}
