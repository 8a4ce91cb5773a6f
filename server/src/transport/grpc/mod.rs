//! The gRPC API, served on the API port. Each method stands for an operation of the service, and has that operation's
//! permission and limits.

mod call;
mod events;
mod fields;
mod health;
mod jobs;
mod progress;
mod runs;
mod status;
mod tasks;
mod workers;
mod workflows;

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn, from_fn_with_state, map_request_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::post_service;
use axum::{Extension, Router};
use campanile_proto::v1::events_server::EventsServer;
use campanile_proto::v1::progress_server::ProgressServer;
use campanile_proto::v1::runs_server::RunsServer;
use campanile_proto::v1::tasks_server::TasksServer;
use campanile_proto::v1::workers_server::WorkersServer;
use campanile_proto::v1::workflows_server::WorkflowsServer;
use futures::StreamExt;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use tonic::codegen::Service;
use tonic::server::NamedService;
use tonic_health::pb::health_server::HealthServer;
use tonic_reflection::server::Builder;

use super::common::auth_layer::{DISCARD_BYTES, discard_body};
use super::common::{Api, measure};
use crate::service::operations::{self as op, Operation};

/// The size limit of a message of a stream, a health check or reflection.
const SMALL_MESSAGE_BYTES: usize = campanile_model::limits::STREAM_MESSAGE_BYTES;
/// How long a reflection stream lasts. Clients leave it open and idle, and the listener closes a connection whose
/// response is silent for long.
const REFLECTION_LIFETIME: Duration = Duration::from_secs(10);

/// A batch is read like any other message, so it is as large as the largest of those.
const TRIGGER_BATCH: Operation = Operation { body_bytes: op::PUT_TASK.body_bytes, ..op::TRIGGER_BATCH };

/// Implements every service of `campanile.v1`. Its state comes with each request.
struct Handlers;

type Answer<T> = Result<tonic::Response<T>, tonic::Status>;

/// Builds the router with all methods and their middleware.
pub fn router(api: &Api) -> Router {
    // The middleware has checked a message's size against the limit of its operation.
    let unlimited = usize::MAX;
    let routes = Routes { api, router: Router::new() }
        .unary(
            &TasksServer::new(Handlers).max_decoding_message_size(unlimited),
            &[
                ("Put", &op::PUT_TASK),
                ("Create", &op::CREATE_TASK),
                ("Get", &op::GET_TASK),
                ("List", &op::LIST_TASKS),
                ("Delete", &op::DELETE_TASK),
                ("Pause", &op::PAUSE_TASK),
                ("Resume", &op::RESUME_TASK),
                ("Trigger", &op::TRIGGER_TASK),
                ("TriggerBatch", &TRIGGER_BATCH),
            ],
        )
        .unary(
            &RunsServer::new(Handlers),
            &[
                ("Get", &op::GET_RUN),
                ("List", &op::FIND_RUNS),
                ("Cancel", &op::CANCEL_RUN),
                ("Retry", &op::RETRY_RUN),
                ("Reschedule", &op::RESCHEDULE_RUN),
                ("CancelMatching", &op::CANCEL_RUNS),
                ("RetryMatching", &op::RETRY_RUNS),
            ],
        )
        .unary(
            &EventsServer::new(Handlers).max_decoding_message_size(unlimited),
            &[("Send", &op::SEND_EVENTS), ("List", &op::LIST_EVENTS)],
        )
        .unary(
            &WorkersServer::new(Handlers),
            &[("Claim", &op::CLAIM), ("Heartbeat", &op::BEAT), ("Complete", &op::COMPLETE)],
        )
        .unary(
            &WorkflowsServer::new(Handlers),
            &[
                ("Start", &op::TRIGGER_TASK),
                ("ListSteps", &op::LIST_STEPS),
                ("Signal", &op::SIGNAL_STEP),
                ("Reject", &op::REJECT_STEP),
            ],
        );
    let progress = post_service(ProgressServer::new(Handlers).max_decoding_message_size(SMALL_MESSAGE_BYTES))
        .layer::<_, Infallible>(from_fn_with_state(api.clone(), call::admit_stream))
        .layer::<_, Infallible>(from_fn_with_state(api.clone(), measure::measure))
        .layer(Extension(&op::RUN_EVENTS));
    let health = HealthServer::new(health::Readiness(api.clone())).max_decoding_message_size(SMALL_MESSAGE_BYTES);
    let describe = || {
        let builder = Builder::configure().register_encoded_file_descriptor_set(campanile_proto::DESCRIPTORS);
        builder.register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let mut routes = routes.public(&health, "Check").public(&health, "Watch");
    // The descriptors are constants, and the tests read them through both versions.
    if let (Ok(v1), Ok(v1alpha)) = (describe().build_v1(), describe().build_v1alpha()) {
        routes = routes
            .public(&v1.max_decoding_message_size(SMALL_MESSAGE_BYTES), "ServerReflectionInfo")
            .public(&v1alpha.max_decoding_message_size(SMALL_MESSAGE_BYTES), "ServerReflectionInfo");
    }
    routes.router.route("/campanile.v1.Progress/Watch", progress).route_layer(from_fn(check_content_type))
}

/// Gives a request that is not gRPC an HTTP error. It would take the 200 of a failed call for a success.
async fn check_content_type(request: Request, next: Next) -> Response {
    if !is_grpc(&request) {
        return (StatusCode::UNSUPPORTED_MEDIA_TYPE, "this path takes application/grpc\n").into_response();
    }
    let mut response = next.run(request).await;
    response.headers_mut().insert("grpc-accept-encoding", HeaderValue::from_static("identity"));
    response
}

fn is_grpc(request: &Request) -> bool {
    let kind = request.headers().get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    let kind = kind.split(';').next().unwrap_or_default().trim();
    ["application/grpc", "application/grpc+proto"].iter().any(|known| kind.eq_ignore_ascii_case(known))
}

/// Answers a call of a method that the node does not have. Passes other requests on.
pub async fn reject_unknown_method(request: Request, next: Next) -> Response {
    if !is_grpc(&request) {
        return next.run(request).await;
    }
    let (parts, mut body) = request.into_parts();
    discard_body(&parts, &mut body, DISCARD_BYTES).await;
    tonic::Status::unimplemented("this node has no such method").into_http()
}

/// A service that tonic has generated.
trait Server:
    NamedService
    + Service<Request, Error = Infallible, Response: IntoResponse, Future: Send>
    + Clone
    + Send
    + Sync
    + 'static
{
}

impl<S> Server for S
where
    S: NamedService + Service<Request, Error = Infallible, Response: IntoResponse, Future: Send>,
    S: Clone + Send + Sync + 'static,
{
}

struct Routes<'a> {
    api: &'a Api,
    router: Router,
}

impl Routes<'_> {
    fn unary<S: Server>(mut self, server: &S, methods: &[(&str, &'static Operation)]) -> Self {
        for (method, operation) in methods {
            let route = post_service(server.clone())
                .layer::<_, Infallible>(from_fn_with_state(self.api.clone(), call::admit_unary))
                .layer::<_, Infallible>(from_fn_with_state(self.api.clone(), measure::measure))
                .layer(Extension(*operation));
            self.router = self.router.route(&format!("/{}/{method}", S::NAME), route);
        }
        self
    }

    /// Adds a method that needs no credentials.
    fn public<S: Server>(self, server: &S, method: &str) -> Self {
        let route = post_service(server.clone()).layer(map_request_with_state(self.api.clone(), end_request_in_time));
        Self { router: self.router.route(&format!("/{}/{method}", S::NAME), route), ..self }
    }
}

async fn end_request_in_time(State(api): State<Api>, request: Request) -> Request {
    let expired = async move { api.service.clock.sleep(REFLECTION_LIFETIME).await };
    request.map(|body| Body::from_stream(body.into_data_stream().take_until(expired)))
}
