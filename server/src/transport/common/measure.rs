//! The middleware that counts, times and traces requests, and says how stale a stale read is.

use axum::extract::{MatchedPath, Request};
use axum::response::Response;
use http::HeaderValue;

use super::{Api, extract};
use crate::service::operations::{self as op, Operation};
use crate::telemetry::metrics::RequestLabels;
use crate::telemetry::traces::{Span, SpanContext, SpanKind};

const STALENESS: &str = "campanile-staleness-ms";

/// A gRPC call has two extensions: its request has its `Operation`, and its response has the HTTP status that stands for
/// its result.
#[cfg(any(feature = "grpc", feature = "console"))]
pub async fn measure(
    axum::extract::State(api): axum::extract::State<Api>,
    request: Request,
    next: axum::middleware::Next,
) -> Response {
    around(&api, request, |request| next.run(request)).await
}

/// Measures a request that `respond` serves.
pub async fn around<F: Future<Output = Response>>(
    api: &Api,
    mut request: Request,
    respond: impl FnOnce(Request) -> F,
) -> Response {
    let route = request.extensions().get::<MatchedPath>().map(|path| path.as_str().to_owned()).unwrap_or_default();
    let started = api.service.clock.instant();
    let span = begin_span(api, &route, &mut request);
    let is_stale = request.uri().query().is_some_and(|query| query.split('&').any(|pair| pair == "consistency=stale"));
    let staleness = if is_stale { Some(api.service.staleness().await) } else { None };
    let mut response = respond(request).await;
    let status = response.extensions().get().copied().unwrap_or(response.status());
    if let Some(staleness) = staleness.filter(|_| status.is_success() || status == http::StatusCode::NOT_FOUND) {
        response.headers_mut().insert(STALENESS, HeaderValue::from(campanile_model::Millis::from(staleness).0));
    }
    if let Some((mut span, exporter)) = span.zip(api.service.tracer.exporter.as_ref()) {
        span.attributes.push(("http.response.status_code", status.as_u16().into()));
        let error = status.is_server_error().then(|| status.to_string());
        exporter.export(Span { end: api.service.clock.now(), error, ..span });
    }
    api.metrics.request_seconds.observe((api.service.clock.instant() - started).as_secs_f64());
    api.metrics.requests.get_or_create(&RequestLabels { route, status: status.as_u16() }).inc();
    api.metrics.all_requests.inc();
    response
}

/// Begins the span of a request, and makes it the parent of what the request causes. Reads and the calls of workers have
/// a span only within a caller's trace.
fn begin_span(api: &Api, route: &str, request: &mut Request) -> Option<Span> {
    api.service.tracer.exporter.as_ref()?;
    let parent = extract::trace(request.headers()).and_then(|trace| SpanContext::parse(&trace));
    let grpc = request.extensions().get::<&Operation>().copied();
    let (http_route, is_read) = grpc.map_or((route, request.method().is_safe()), |op| (op.route, op.method == "GET"));
    let is_of_worker = [op::CLAIM, op::BEAT, op::COMPLETE, op::STORE_STEPS, op::APPEND_LOGS]
        .iter()
        .flat_map(Operation::routes)
        .any(|of| of == http_route);
    if !http_route.starts_with("/v1/") || (parent.is_none() && (is_read || is_of_worker)) {
        return None;
    }
    let context = api.service.tracer.sample_request(parent)?;
    let now = api.service.clock.now();
    request.headers_mut().insert("traceparent", context.traceparent().try_into().ok()?);
    if parent.is_none() {
        request.headers_mut().remove("tracestate");
    }
    let method = request.method().as_str();
    let (name, attributes) = match route.trim_start_matches('/') {
        name if grpc.is_some() => (name.to_owned(), vec![("rpc.system", "grpc".into()), ("rpc.method", name.into())]),
        _ => (format!("{method} {route}"), vec![("http.request.method", method.into()), ("http.route", route.into())]),
    };
    Some(Span {
        context,
        parent: parent.map(|parent| parent.span),
        link: None,
        name,
        kind: SpanKind::Server,
        start: now,
        end: now,
        attributes,
        error: None,
    })
}
