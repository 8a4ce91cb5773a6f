//! Admits a call as the HTTP API admits a request, and gives its handler the caller and the namespace.

use std::time::{Duration, Instant};

use axum::Extension;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use campanile_model::{Code, Idempotency, Millis, TaskName, limits};
use campanile_seam as seam;
use futures::StreamExt;
use http::HeaderMap;
use http::request::Parts;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use prost::Message;
use tonic::Status;

use super::fields::read_duration;
use super::status;
use crate::auth::hide_tokens;
use crate::service::operations::Operation;
use crate::service::{Principal, ServiceError, ServiceResult};
use crate::transport::common::Api;
use crate::transport::common::auth_layer::{DISCARD_BYTES, RequestInfo, discard_body};
use crate::transport::common::extract::{self, check_idempotency_key, fingerprint, too_large, within_read_timeout};

/// A message starts with a byte that says whether it is compressed, and four bytes of length.
const PREFIX_BYTES: usize = 5;
/// A wait for a run ends this long before the call's deadline, so that the caller still learns of the run.
const DEADLINE_MARGIN: Duration = Duration::from_secs(1);

/// The fields that every request starts with.
#[derive(Message)]
struct RequestHead {
    #[prost(string, tag = "1")]
    namespace: String,
    #[prost(string, tag = "2")]
    resource: String,
}

/// An admitted call.
#[derive(Clone)]
pub struct Call {
    pub api: Api,
    pub caller: Principal,
    pub namespace: String,
    /// The trace context.
    pub trace: Option<String>,
    deadline: Option<Instant>,
    info: RequestInfo,
}

impl Call {
    /// Splits a request into its call and its message.
    pub fn of<M>(request: tonic::Request<M>) -> ServiceResult<(Self, M)> {
        let (_, mut extensions, message) = request.into_parts();
        let call = extensions.remove().ok_or_else(|| ServiceError::new(Code::Internal, "the call was not admitted"))?;
        Ok((call, message))
    }

    pub fn task(&self, name: String) -> TaskName {
        TaskName { namespace: self.namespace.clone(), name }
    }

    /// Returns the key, unless it is empty, with a fingerprint of the request's kind and fields.
    pub fn idempotency(&self, key: &str, kind: &str, fields: &[&str]) -> ServiceResult<Option<Idempotency>> {
        if key.is_empty() {
            return Ok(None);
        }
        let parts: Vec<&[u8]> = [kind, &self.namespace].iter().chain(fields).map(|part| part.as_bytes()).collect();
        let key = check_idempotency_key("idempotency_key", key.as_bytes())?;
        Ok(Some(Idempotency { key, fingerprint: fingerprint(&parts) }))
    }

    /// Reads how long to wait for a run, and shortens that to fit the call's deadline.
    pub fn wait(&self, wait: Option<prost_types::Duration>) -> ServiceResult<Option<Millis>> {
        let fit = |wait: Millis| match self.time_left().filter(|_| wait <= limits::RUN_WAIT) {
            Some(left) => wait.min((left - DEADLINE_MARGIN.min(left / 2)).into()),
            None => wait,
        };
        Ok(read_duration("wait", wait)?.map(fit))
    }

    fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(self.api.service.clock.instant()))
    }

    /// Admits one message of a stream as a call of its own.
    pub async fn admit_message(
        &self,
        operation: &'static Operation,
        namespace: String,
        resource: &str,
    ) -> ServiceResult<Self> {
        let mut call = self.clone();
        call.info.operation = operation;
        call.namespace = address(&mut call.info, namespace, resource);
        let admitted = self.api.service.admit(operation, self.caller.clone(), Some(&call.namespace)).await;
        call.caller = admitted.inspect_err(|error| call.record_denial(error.0.code))?;
        call.recheck().map(|()| call)
    }

    /// Checks that the caller still has the permission.
    pub fn recheck(&self) -> ServiceResult<()> {
        Ok(self.info.recheck(&self.api, &self.caller).inspect_err(|rejection| self.record_denial(rejection.code))?)
    }

    /// Completes when the caller loses the permission.
    pub async fn until_denied(&self) {
        self.info.clone().until_denied(self.api.clone(), self.caller.clone()).await;
    }

    fn record_denial(&self, code: Code) {
        self.info.record_denial(&self.api, &self.caller.to_string(), code);
    }

    async fn run(self, mut parts: Parts, body: Body, next: Next) -> Response {
        parts.extensions.insert(self.clone());
        let handling = next.run(Request::from_parts(parts, body));
        let response = match self.time_left() {
            None => Some(handling.await),
            Some(Duration::ZERO) => None,
            Some(left) => seam::timeout(left, handling).await,
        };
        let response = status::label(response.unwrap_or_else(|| status::deadline_exceeded().into_http()));
        if let Some(code @ (Code::Unauthenticated | Code::Forbidden)) = response.extensions().get().copied() {
            // The service or the leader denied the call, or one of its items.
            self.record_denial(code);
        }
        response
    }
}

/// Notes what a request is about, for its authorization and the audit log. Returns its namespace.
fn address(info: &mut RequestInfo, namespace: String, resource: &str) -> String {
    // A message is far larger than a path can be.
    let for_log = |text: &str| hide_tokens(&text[..text.floor_char_boundary(limits::NAME_BYTES)]);
    let namespace = if namespace.is_empty() { campanile_model::DEFAULT_NAMESPACE.to_owned() } else { namespace };
    info.namespace = Some(for_log(&namespace));
    info.resource = for_log(resource);
    namespace
}

async fn admit(
    api: Api,
    parts: &Parts,
    info: RequestInfo,
    caller: Principal,
    namespace: String,
    deadline: Option<Instant>,
) -> ServiceResult<Call> {
    let caller = info.annotate(&info.admit(&api, parts, caller).await?, &parts.headers);
    Ok(Call { trace: extract::trace(&parts.headers), api, caller, namespace, deadline, info })
}

/// Returns when a call that arrives now ends, by its `grpc-timeout`. A malformed one counts as absent.
fn deadline_of(api: &Api, headers: &HeaderMap) -> Option<Instant> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let units = [
        ("H", 3_600_000_000_000),
        ("M", 60_000_000_000),
        ("S", 1_000_000_000),
        ("m", 1_000_000),
        ("u", 1000),
        ("n", 1),
    ];
    let (_, nanos) = units.into_iter().find(|(name, _)| *name == unit)?;
    api.service.clock.instant().checked_add(Duration::from_nanos(digits.parse::<u64>().ok()?.checked_mul(nanos)?))
}

fn describe(api: &Api, parts: &Parts, operation: &'static Operation) -> RequestInfo {
    RequestInfo::new(api, parts, format!("gRPC {}", parts.uri.path()), operation)
}

/// Authenticates the caller, reads the message, and authorizes the call in the message's namespace.
pub async fn admit_unary(
    State(api): State<Api>,
    Extension(operation): Extension<&'static Operation>,
    request: Request,
    next: Next,
) -> Response {
    let (parts, mut body) = request.into_parts();
    let deadline = deadline_of(&api, &parts.headers);
    let admitting = async {
        let mut info = describe(&api, &parts, operation);
        let caller = info.authenticate(&api, &parts).await?;
        let frame = within_read_timeout(read_frame(&api, &caller, &mut body, operation.body_bytes)).await??;
        let head = RequestHead::decode(frame.slice(PREFIX_BYTES..)).map_err(malformed)?;
        let namespace = address(&mut info, head.namespace, &head.resource);
        Ok::<_, Status>((admit(api, &parts, info, caller, namespace, deadline).await?, frame))
    };
    match admitting.await {
        Ok((call, frame)) => call.run(parts, Body::from(frame), next).await,
        Err(status) => {
            discard_body(&parts, &mut body, DISCARD_BYTES).await;
            status::label(status.into_http())
        }
    }
}

/// Authenticates the caller of a stream. The handler admits each message.
pub async fn admit_stream(State(api): State<Api>, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    let deadline = deadline_of(&api, &parts.headers);
    let info = describe(&api, &parts, &crate::service::operations::UNKNOWN);
    let admitting = async {
        let caller = info.authenticate(&api, &parts).await?;
        admit(api, &parts, info, caller, String::new(), deadline).await
    };
    match admitting.await {
        Ok(call) => {
            let left = call.time_left();
            let clock = call.api.service.clock.clone();
            let response = call.run(parts, body, next).await;
            let Some(left) = left else { return response };
            response.map(|body| end_at_deadline(body, async move { clock.sleep(left).await }))
        }
        Err(error) => status::label(Status::from(error).into_http()),
    }
}

/// Ends a response with the status `DEADLINE_EXCEEDED` if `expired` completes first.
fn end_at_deadline(body: Body, expired: impl Future<Output = ()> + Send + 'static) -> Body {
    let frames = futures::stream::unfold(Some((body, Box::pin(expired))), async |state| {
        let (mut body, mut expired) = state?;
        tokio::select! {
            biased;
            () = &mut expired => {
                let mut trailers = HeaderMap::new();
                status::deadline_exceeded().add_header(&mut trailers).ok()?;
                Some((Ok(Frame::trailers(trailers)), None))
            }
            frame = body.frame() => frame.map(|frame| (frame, Some((body, expired)))),
        }
    });
    Body::new(StreamBody::new(frames.fuse()))
}

/// Reads the only message of a request, with its prefix. A large message counts against the caller's budget meanwhile.
async fn read_frame(api: &Api, caller: &Principal, body: &mut Body, max_bytes: usize) -> Result<Bytes, Status> {
    let mut frame = BytesMut::new();
    let mut expected = None;
    while let Some(chunk) = body.frame().await {
        frame.extend_from_slice(&chunk.map_err(malformed)?.into_data().unwrap_or_default());
        if expected.is_none()
            && let Some([is_compressed, length @ ..]) = frame.first_chunk::<PREFIX_BYTES>()
        {
            if *is_compressed != 0 {
                return Err(Status::unimplemented("compressed messages are not supported"));
            }
            let length = u32::from_be_bytes(*length);
            if length as usize > max_bytes {
                return Err(too_large(max_bytes).into());
            }
            let permit = api.bodies.reserve(&api.service.caller_key(caller), length.into())?;
            expected = Some((PREFIX_BYTES + length as usize, permit));
        }
        if expected.as_ref().is_some_and(|(bytes, _)| frame.len() > *bytes) {
            return Err(malformed("there is more than one message"));
        }
    }
    match expected {
        Some((bytes, _)) if frame.len() == bytes => Ok(frame.freeze()),
        _ => Err(malformed("the message is incomplete")),
    }
}

fn malformed(error: impl std::fmt::Display) -> Status {
    ServiceError::new(Code::InvalidField, format!("cannot read the request: {error}")).into()
}
