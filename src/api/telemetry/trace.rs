//! Exports traces to an OpenTelemetry collector, with a span for each call and for each of its stages.
//!
//! Spans are created after a call has ended, from its record. A call that is not sampled costs only a check of its
//! headers. Without a collector, the headers are not checked. Spans wait in a bounded queue for an export thread, so a
//! slow or missing collector causes lost spans but never delays a request. Spans contain the sizes of keys and values,
//! but not their content.

mod export;

use std::{
    env,
    time::{Duration, Instant, SystemTime},
};

use hyper::HeaderMap;
use opentelemetry::{
    Context, KeyValue,
    propagation::TextMapPropagator as _,
    trace::{Span as _, SpanBuilder, SpanKind, Status, TraceContextExt as _, Tracer as _, TracerProvider as _},
};
use opentelemetry_http::HeaderExtractor;
use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::{
    Resource,
    propagation::TraceContextPropagator,
    trace::{BatchConfig, BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracer, SdkTracerProvider},
};
use thiserror::Error;

use self::export::Collector;
use super::meter::OTHER_METHOD;
use crate::{
    base::{
        config::{Settings, TracingConfig},
        task::pool::spawn_blocking,
    },
    net::tls::ClientTls,
};

/// Longest time for sending the last spans during shutdown.
const STOP_MAX: Duration = Duration::from_secs(3);
/// Denominator of the configured sampling rate.
const SAMPLES_OF: f64 = 1_000_000.0;
/// Limit of the queue, which the SDK allocates at the start.
const QUEUE_SPANS_MAX: usize = 65_536;
/// Shortest delay between batches. Without a delay, the SDK's thread would busy-loop.
const BATCH_DELAY_MIN: Duration = Duration::from_millis(10);

/// An error in the configuration of tracing.
#[derive(Debug, Error)]
#[error("traces cannot be sent to {endpoint}: {what}")]
pub(crate) struct TracingError {
    endpoint: String,
    what: String,
}

/// An exporter that sends traces to a collector.
#[derive(Clone, Debug)]
pub(crate) struct Tracing {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
    propagator: TraceContextPropagator,
    /// True if some calls without a parent span are sampled.
    samples_new_traces: bool,
    joins_traces: bool,
    is_parent_based: bool,
}

impl Tracing {
    /// Creates the exporter of a member, if its settings have one that works.
    pub(crate) fn of_member(settings: &Settings, member_id: u64) -> Result<Option<Tracing>, TracingError> {
        let Some(config) = &settings.tracing else { return Ok(None) };
        if let Some(ca) = config.trusted_ca.as_ref().filter(|_| !config.is_ca_optional) {
            // The operator's own mistake stops the start, even if the platform has named the collector.
            let failed = |what| TracingError { endpoint: config.endpoint.clone(), what };
            ClientTls::load(ca, None).map_err(|error| failed(error.to_string()))?;
        }
        match Tracing::start(config, member_id) {
            Err(error) if config.is_optional => {
                tracing::warn!(%error, "failed to apply the OTEL_ variables, running without traces");
                Ok(None)
            }
            started => started.map(Some),
        }
    }

    /// Creates the exporter. The collector need not be reachable yet. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Returns an error if the endpoint is not a URL, or if the certificates cannot be read.
    pub(in crate::api) fn start(config: &TracingConfig, member_id: u64) -> Result<Tracing, TracingError> {
        let endpoint = config.secret_endpoint.as_ref().unwrap_or(&config.endpoint);
        let failed = |what: String| TracingError { endpoint: config.endpoint.clone(), what };
        let collector = Collector::new(config).map_err(|error| failed(error.to_string()))?;
        let exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(collector)
            .with_endpoint(endpoint)
            .with_protocol(Protocol::HttpBinary)
            .with_timeout(config.timeout)
            .build()
            .map_err(|error| failed(error.to_string()))?;
        let by_share = Sampler::TraceIdRatioBased(f64::from(config.samples_per_million) / SAMPLES_OF);
        let resource = Resource::builder_empty()
            .with_attributes(config.resource.iter().map(|(key, value)| KeyValue::new(key.clone(), value.clone())))
            .with_service_name(config.service_name.clone())
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .with_attribute(KeyValue::new("service.instance.id", format!("{member_id:x}")))
            .build();
        let provider = SdkTracerProvider::builder()
            .with_span_processor(BatchSpanProcessor::builder(exporter).with_batch_config(batch_config()).build())
            .with_sampler(if config.is_parent_based { Sampler::ParentBased(Box::new(by_share)) } else { by_share })
            .with_resource(resource)
            .build();
        Ok(Tracing {
            tracer: provider.tracer("revgate"),
            provider,
            propagator: TraceContextPropagator::new(),
            samples_new_traces: config.samples_per_million > 0,
            joins_traces: config.joins_traces,
            is_parent_based: config.is_parent_based,
        })
    }

    /// Returns the trace of a request: the client's trace, or a new one if the client sends none. Returns `None` if the
    /// request is certainly not sampled.
    pub(crate) fn begin(&self, method: &'static str, headers: &HeaderMap) -> Option<Trace> {
        let parent = match self.joins_traces {
            true => self.propagator.extract_with_context(&Context::new(), &HeaderExtractor(headers)),
            false => Context::new(),
        };
        let is_sampled = match self.is_parent_based && parent.has_active_span() {
            true => parent.span().span_context().is_sampled(),
            false => self.samples_new_traces,
        };
        is_sampled.then(|| Trace { method, parent, tracer: self.tracer.clone() })
    }

    /// Sends the waiting spans, for a limited time.
    pub(crate) async fn stop(&self) {
        let provider = self.provider.clone();
        let stopped = spawn_blocking(move || provider.shutdown_with_timeout(STOP_MAX)).await;
        if let Ok(Err(error)) = stopped {
            tracing::warn!(%error, "failed to send the last traces to the collector");
        }
    }
}

/// Returns the SDK's reading of `OTEL_BSP_*`, without the values that would harm the member.
fn batch_config() -> BatchConfig {
    let number = |name| env::var(name).ok()?.parse::<usize>().ok();
    let mut config = BatchConfigBuilder::default();
    if let Some(spans) = number("OTEL_BSP_MAX_QUEUE_SIZE") {
        config = config.with_max_queue_size(spans.min(QUEUE_SPANS_MAX));
    }
    if let Some(millis) = number("OTEL_BSP_SCHEDULE_DELAY") {
        config = config.with_scheduled_delay(Duration::from_millis(millis as u64).max(BATCH_DELAY_MIN));
    }
    config.build()
}

/// The trace that a call belongs to.
#[derive(Debug)]
pub(crate) struct Trace {
    /// HTTP method of the call.
    method: &'static str,
    parent: Context,
    tracer: SdkTracer,
}

/// Data of a finished call for its spans.
#[derive(Debug)]
pub(crate) struct FinishedCall<'a> {
    pub(crate) route: &'static str,
    /// HTTP status.
    pub(crate) status: u16,
    /// gRPC name of the status code.
    pub(crate) code: &'static str,
    pub(crate) began: Instant,
    pub(crate) ended: Instant,
    /// Names and durations of the stages, in order. `None` if the call did not reach the stage.
    pub(crate) stages: &'a [(&'static str, Option<Duration>)],
    /// Names and values of further attributes. `None` if the value is unknown.
    pub(crate) numbers: &'a [(&'static str, Option<i64>)],
}

impl Trace {
    /// Records the spans of a call that has just ended.
    pub(crate) fn export(&self, call: &FinishedCall<'_>) {
        let now = SystemTime::now();
        let time = |at: Instant| now.checked_sub(call.ended.saturating_duration_since(at)).unwrap_or(now);
        // The semantic conventions define these names for an unknown method.
        let (method, name) = if self.method == OTHER_METHOD { ("_OTHER", "HTTP") } else { (self.method, self.method) };
        let mut attributes = vec![
            KeyValue::new("http.request.method", method),
            KeyValue::new("http.route", call.route),
            KeyValue::new("http.response.status_code", i64::from(call.status)),
            KeyValue::new("revgate.code", call.code),
        ];
        let known = call.numbers.iter().filter_map(|(name, number)| Some(KeyValue::new(*name, (*number)?)));
        attributes.extend(known);
        let builder = SpanBuilder::from_name(format!("{name} {}", call.route))
            .with_kind(SpanKind::Server)
            .with_start_time(time(call.began))
            .with_attributes(attributes);
        let mut span = self.tracer.build_with_context(builder, &self.parent);
        if span.is_recording() {
            if call.status >= 500 {
                span.set_status(Status::error(call.code));
            }
            self.export_stages(call, &Context::new().with_remote_span_context(span.span_context().clone()), time);
        }
        span.end_with_timestamp(now);
    }

    fn export_stages(&self, call: &FinishedCall<'_>, parent: &Context, time: impl Fn(Instant) -> SystemTime) {
        let mut begin = call.began;
        for (name, took) in call.stages {
            let Some(took) = took else { return };
            let builder = SpanBuilder::from_name(*name).with_kind(SpanKind::Internal).with_start_time(time(begin));
            begin += *took;
            self.tracer.build_with_context(builder, parent).end_with_timestamp(time(begin));
        }
    }
}
