//! A service with an embedded node. It schedules reminders, and serves the node's HTTP API to operators under
//! `/schedule`.
//!
//! ```sh
//! cargo run -p campanile --example service
//! curl -X POST 'http://127.0.0.1:8080/remind/ann?in=5s'
//! curl http://127.0.0.1:8080/schedule/v1/namespaces/default/tasks
//! ```
//!
//! Press Ctrl-C to stop it.

use std::error::Error;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::routing::post;
use campanile::client::{Client, NamedTask};
use campanile::model::{HandlerTarget, Json, Millis, Schedule, Target, TaskSpec};
use campanile::{HandlerContext, HandlerError, Listen, Node};
use serde::Deserialize;

/// Starts a single-node cluster. For a larger cluster, set `peers` from the first start.
pub async fn start_node(data: &std::path::Path) -> Result<Node, Box<dyn Error>> {
    let listen = Listen::Routes("127.0.0.1:8080".into());
    Ok(Node::builder().data(data).listen(listen).handler("remind", remind).start().await?)
}

/// The handler that the node calls when a reminder is due. If it returns an error, the run is retried later.
async fn remind(context: HandlerContext, who: String) -> Result<String, HandlerError> {
    println!("{who}, it is {}", context.scheduled_at);
    Ok(format!("reminded {who}"))
}

pub fn routes(node: &Node) -> Router {
    let router = Router::new().route("/remind/{who}", post(remind_later)).with_state(node.client());
    router.nest("/schedule", node.router())
}

#[derive(Deserialize)]
struct RemindQuery {
    r#in: Millis,
}

async fn remind_later(
    State(client): State<Client>,
    Path(who): Path<String>,
    Query(query): Query<RemindQuery>,
) -> Result<String, (StatusCode, String)> {
    let target = Target::Handler(HandlerTarget::new("remind"));
    let mut spec = TaskSpec::new(vec![Schedule::Delay(query.r#in)], target);
    spec.payload = Some(Json::from_value(&who.into()));
    let task = NamedTask { name: None, state: None, decided_until: None, spec };
    match client.create_task(&task, None).await {
        Ok(created) => Ok(format!("{}\n", created.id)),
        Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))),
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let node = start_node("service-example".as_ref()).await?;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
    println!("http://{}", listener.local_addr()?);
    tokio::select! {
        served = axum::serve(listener, routes(&node)) => served?,
        error = node.failed() => return Err(error.into()),
        pressed = tokio::signal::ctrl_c() => pressed?,
    }
    node.shutdown(Duration::from_secs(10)).await?;
    Ok(())
}
