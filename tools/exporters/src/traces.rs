//! Exports a node's spans over OTLP/HTTP. The standard `OTEL_*` variables configure it.
//!
//! Spans wait in a bounded queue for a thread of their own, so a slow collector costs spans and delays nothing.

use std::time::{Duration, SystemTime};

use campanile_model::{NodeId, Timestamp};
use campanile_server::{Span, SpanContext, SpanExporter, SpanKind};
use opentelemetry::trace::{self as otel, Link, Status, TraceContextExt, TraceFlags};
use opentelemetry::{Context, InstrumentationScope, KeyValue};
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{
    BatchSpanProcessor, Config, SamplingDecision, ShouldSample, SpanData, SpanLinks, SpanProcessor,
};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// Stands for a timeout of 0, which means none.
const NO_TIMEOUT: Duration = Duration::from_secs(86_400);
/// How long a node that stops waits for its last spans to be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Otlp {
    sampler: Box<dyn ShouldSample>,
    processor: BatchSpanProcessor,
    scope: InstrumentationScope,
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Reads a setting of the exporter. The one for traces comes before the one for all signals.
fn setting(name: &str) -> Option<String> {
    variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}")).or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{name}")))
}

impl Otlp {
    /// Returns `None` unless the environment names an endpoint or asks for this exporter.
    pub fn from_env(node: NodeId) -> Result<Option<Self>, String> {
        let is_disabled = variable("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let is_asked = variable("OTEL_TRACES_EXPORTER")
            .map(|names| names.split(',').any(|name| name.trim().eq_ignore_ascii_case("otlp")));
        if is_disabled || !is_asked.unwrap_or(setting("ENDPOINT").is_some()) {
            return Ok(None);
        }
        if let Some(protocol) = setting("PROTOCOL").filter(|protocol| !protocol.eq_ignore_ascii_case("http/protobuf")) {
            // A platform may set this for every process, so it must not keep the node from starting.
            tracing::warn!(
                protocol,
                "no traces are exported: only the protocol http/protobuf is supported, usually on port 4318"
            );
            return Ok(None);
        }
        let url = setting("ENDPOINT").unwrap_or_else(|| "http://localhost".to_owned());
        if !url.starts_with("http://") && !url.starts_with("https://") {
            // OTLP allows an endpoint without a scheme for gRPC.
            tracing::warn!("no traces are exported: the endpoint must be an http or https URL, usually on port 4318");
            return Ok(None);
        }
        let timeout =
            setting("TIMEOUT").and_then(|millis| millis.parse().ok()).map_or(DEFAULT_TIMEOUT, Duration::from_millis);
        let timeout = if timeout.is_zero() { NO_TIMEOUT } else { timeout };
        let client = Client(campanile_backup::http_agent(&url, timeout, setting("CERTIFICATE"))?);
        let exporter = opentelemetry_otlp::SpanExporter::builder()
            .with_http()
            .with_http_client(client)
            .with_timeout(timeout)
            .build();
        let mut processor = BatchSpanProcessor::builder(exporter.map_err(|error| error.to_string())?).build();
        let Config { sampler, resource, .. } = Config::default();
        let own = [
            ("service.name", "campanile".to_owned()),
            ("service.version", env!("CARGO_PKG_VERSION").to_owned()),
            ("service.instance.id", node.to_string()),
        ];
        let given = resource.iter().filter(|(_, value)| !value.as_str().starts_with("unknown_service"));
        let resource = Resource::builder_empty().with_attributes(own.map(|(key, value)| KeyValue::new(key, value)));
        processor.set_resource(
            &resource.with_attributes(given.map(|(key, value)| KeyValue::new(key.clone(), value.clone()))).build(),
        );
        Ok(Some(Self { sampler, processor, scope: InstrumentationScope::builder("campanile").build() }))
    }

    pub fn flush(&self) {
        // Spans that cannot be sent in time are lost, like any others.
        let _ = self.processor.shutdown_with_timeout(FLUSH_TIMEOUT);
    }
}

fn context_of(SpanContext { trace, span, is_sampled }: SpanContext) -> otel::SpanContext {
    otel::SpanContext::new(
        trace.into(),
        span.into(),
        TraceFlags::default().with_sampled(is_sampled),
        true,
        Default::default(),
    )
}

fn time_of(at: Timestamp) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(at.as_millis().max(0) as u64)
}

impl SpanExporter for Otlp {
    fn is_sampled(&self, trace: u128, parent: Option<SpanContext>) -> bool {
        let parent = parent.map(|parent| Context::new().with_remote_span_context(context_of(parent)));
        let result = self.sampler.should_sample(parent.as_ref(), trace.into(), "", &otel::SpanKind::Internal, &[], &[]);
        result.decision == SamplingDecision::RecordAndSample
    }

    fn export(&self, span: Span) {
        let attribute = |(key, value): (&'static str, serde_json::Value)| match value.as_i64() {
            Some(number) => KeyValue::new(key, number),
            None => KeyValue::new(key, value.as_str().unwrap_or_default().to_owned()),
        };
        let mut links = SpanLinks::default();
        links.links.extend(span.link.map(|link| Link::with_context(context_of(link))));
        self.processor.on_end(SpanData {
            span_context: context_of(span.context),
            parent_span_id: span.parent.unwrap_or(0).into(),
            parent_span_is_remote: span.kind == SpanKind::Server && span.parent.is_some(),
            span_kind: match span.kind {
                SpanKind::Server => otel::SpanKind::Server,
                SpanKind::Client => otel::SpanKind::Client,
                SpanKind::Internal => otel::SpanKind::Internal,
            },
            name: span.name.into(),
            start_time: time_of(span.start),
            end_time: time_of(span.end.max(span.start)),
            attributes: span.attributes.into_iter().map(attribute).collect(),
            dropped_attributes_count: 0,
            events: Default::default(),
            links,
            status: span.error.map_or(Status::Unset, Status::error),
            instrumentation_scope: self.scope.clone(),
        });
    }
}

/// Blocks the exporter's thread.
#[derive(Debug)]
struct Client(ureq::Agent);

#[async_trait::async_trait]
impl HttpClient for Client {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let response = self.0.run(request.map(Vec::from));
        let (head, mut body) =
            response.inspect_err(|error| tracing::warn!(%error, "cannot export spans"))?.into_parts();
        if !head.status.is_success() {
            tracing::warn!(status = head.status.as_u16(), "the collector refuses spans");
        }
        Ok(Response::from_parts(head, body.read_to_vec()?.into()))
    }
}
