//! A shop on axum. Each of its three replicas embeds a node, and works on the jobs.
//!
//! ```sh
//! campanile init keys --cluster 1=10.0.0.1:7801,2=10.0.0.2:7801,3=10.0.0.3:7801
//! cargo run -p campanile --example service -- keys/node-1 127.0.0.1:8080 effects.log
//! curl http://127.0.0.1:8080/orders -H 'content-type: application/json' -d '{"id": 1, "cents": 250000}'
//! ```
//!
//! A file stands in for the payment provider and the carrier.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use campanile::client::{Client, Removed, SyncOptions};
use campanile::{App, Node, Task, Wait};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::timeout;

const DRAIN: Duration = Duration::from_secs(10);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// With `deny_unknown_fields`, an old replica leaves an order with a new field to the new replicas.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Order {
    id: u64,
    cents: u64,
}

struct Shop {
    effects: PathBuf,
}

impl Shop {
    fn record(&self, effect: &str, order: &Order) -> anyhow::Result<()> {
        let mut file = std::fs::File::options().append(true).create(true).open(&self.effects)?;
        file.write_all(format!("{effect} {}\n", order.id).as_bytes()).context("cannot record the effect")
    }
}

fn shop_app(client: Client, shop: Shop) -> (App<Shop>, Task<Order, ()>) {
    let mut app = App::with_state("shop", client, shop);
    let mail = app.task("mail").handler(async |job, order: Order| Ok(job.state().record("mail", &order)?));

    // A handler that captures a value clones it for each job.
    app.task("ship").handler(move |job, order: Order| {
        let mail = mail.clone();
        async move {
            job.state().record("ship", &order)?;
            mail.enqueue(&order).idempotency_key(format!("mail-{}", order.id)).await?;
            Ok(())
        }
    });

    let fulfil = app.task("fulfil").durable(&["ship"]).handler(async |job, order: Order| {
        let steps = job.steps();
        let shop = job.state();
        steps.run("charge", &order, async |order, _key| shop.record("charge", order)).await?;
        if order.cents > 100_000
            && let Err(failure) = steps.wait::<()>("approve", Wait::new().prompt("Ship it?").timeout(DAY)).await
        {
            steps.run("refund", &order, async |order, _key| shop.record("refund", order)).await?;
            return Err(failure.into());
        }
        Ok(steps.call::<()>("parcel", "ship", &order).await?)
    });
    (app, fulfil)
}

async fn place_order(State(fulfil): State<Task<Order, ()>>, Json(order): Json<Order>) -> (StatusCode, String) {
    match fulfil.enqueue(&order).idempotency_key(format!("order-{}", order.id)).await {
        Ok(run) => (StatusCode::ACCEPTED, run.id.to_string()),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_env_filter("info,openraft=warn").init();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [keys, address, effects] = &arguments[..] else { anyhow::bail!("usage: service KEYS ADDRESS EFFECTS") };

    let node = Node::builder().init_directory(keys)?.start().await?;
    node.ready().await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let (app, fulfil) = shop_app(node.client(), Shop { effects: effects.into() });
    app.sync(SyncOptions::default().removed(Removed::Pause)).await?;
    let worker = app.worker()?.spawn()?;

    let routes = Router::new().route("/orders", post(place_order)).nest_service("/jobs", node.router());
    let (stop, stopped) = oneshot::channel::<()>();
    let server = axum::serve(TcpListener::bind(address).await?, routes.with_state(fulfil));
    let server = tokio::spawn(server.with_graceful_shutdown(async { drop(stopped.await) }).into_future());

    tokio::select! {
        error = node.failed() => return Err(error.into()),
        _ = terminate.recv() => drop(stop),
    }
    // Both waits need a limit: a stream keeps the server open, and a handler that blocks keeps the worker.
    let _ = timeout(DRAIN + Duration::from_secs(5), async { tokio::join!(worker.shutdown(DRAIN), server) }).await;
    Ok(node.shutdown(DRAIN).await?)
}
