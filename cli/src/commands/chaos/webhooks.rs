//! The faults of webhooks. Each receiver has a port of the proxy in front of it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Bytes;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use campanile_model::RunId;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::POLL_INTERVAL;
use super::faults::{Kind, Moment, step_place};
use super::proxy::{Error, Proxy, Victim, read};
use super::state::Chosen;

/// How long a stale request waits for its successor. It then goes on alone.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the address of the port in front of a receiver.
pub fn route(proxy: &Arc<Proxy>, receiver: &str) -> Result<String, String> {
    let receivers = &mut proxy.state().webhooks.receivers;
    if let Some((port, _)) = receivers.iter().find(|(port, other)| *port == receiver || *other == receiver) {
        return Ok(port.clone());
    }
    let port = proxy.listen(handle).map_err(|error| error.to_string())?;
    receivers.insert(port.clone(), receiver.to_owned());
    Ok(port)
}

/// Returns the receivers that accept connections.
pub async fn listening(proxy: &Proxy) -> BTreeSet<String> {
    let receivers: Vec<String> = proxy.state().webhooks.receivers.values().cloned().collect();
    let mut listening = BTreeSet::new();
    for receiver in receivers {
        listening.extend(tokio::net::TcpStream::connect(&receiver).await.is_ok().then_some(receiver));
    }
    listening
}

struct Webhook {
    proxy: Arc<Proxy>,
    receiver: String,
    head: Parts,
    body: Bytes,
    run: RunId,
    _in_flight: Arc<()>,
}

async fn handle(proxy: Arc<Proxy>, port: String, head: Parts, body: Bytes) -> Result<Response, Error> {
    let text = |name: &str| head.headers.get(format!("campanile-{name}")).and_then(|value| value.to_str().ok());
    let run: RunId = text("run-id").and_then(|run| run.parse().ok()).ok_or("the webhook names no run")?;
    let step = text("workflow").zip(text("step")).map(|(task, step)| step_place(task, step, text("undo").is_some()));
    let task = text("task").unwrap_or_default();
    let place = proxy.state().place_of(task, step);
    let receiver = proxy.state().webhooks.receivers[&port].clone();
    let is_foreign = proxy.state().webhooks.foreign.contains(&receiver);
    if is_foreign {
        let seen = &mut proxy.state().seen;
        seen.ruled_out.insert((place.clone(), Kind::Kill));
        seen.gaps.insert(format!("a kill inside {place}: {receiver} was listening before your command started"));
    }
    proxy.state().count_attempt(run, &place);
    let chosen = proxy.state().begin(run, task, &place, |kind| kind != Kind::Kill || !is_foreign);
    let _in_flight = proxy.state().webhooks.in_flight.clone();
    let webhook = Webhook { proxy: proxy.clone(), receiver, head, body, run, _in_flight };
    proxy.spawn(webhook.deliver(place, chosen)).await?
}

impl Webhook {
    async fn send(&self) -> Result<Response, Error> {
        Ok(self.proxy.send(&self.receiver, &self.head, self.body.clone()).await?.ok_or("the receiver is down")?)
    }

    async fn deliver(self, place: String, chosen: Option<Chosen>) -> Result<Response, Error> {
        let proxy = self.proxy.clone();
        let run = self.run;
        proxy.state().webhooks.answered.remove(&run);
        // The service may be starting again after a kill.
        while tokio::net::TcpStream::connect(&self.receiver).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
        proxy.state().webhooks.stale.remove(&run).into_iter().for_each(|stale| _ = stale.send(()));
        let start = Instant::now();
        if proxy.state().webhooks.ended.contains(&run) {
            return Ok((StatusCode::BAD_REQUEST, "chaos: the result was lost for good").into_response());
        }
        let response = match chosen {
            Some(chosen @ Chosen { kind: Kind::Fail, .. }) => {
                proxy.state().hit(chosen.index, run);
                return Ok((StatusCode::BAD_REQUEST, "chaos: failed on purpose").into_response());
            }
            Some(chosen @ Chosen { kind: Kind::Stale, .. }) => {
                let (sender, successor) = oneshot::channel();
                proxy.state().webhooks.stale.insert(run, sender);
                proxy.state().to_hurry.insert(run);
                proxy.spawn(self.send_stale(chosen, successor));
                return Ok((StatusCode::GATEWAY_TIMEOUT, "chaos: the attempt is stale, and goes on").into_response());
            }
            Some(chosen) if chosen.is_at_answer() => {
                let (head, body) = self.send().await?.into_parts();
                let response = Response::from_parts(head, read(body).await?.into());
                proxy.kill(Victim::Command, chosen, run).await?;
                if chosen.moment == Moment::Lost {
                    return Err("chaos: the process was killed".into());
                }
                Ok(response)
            }
            Some(chosen @ Chosen { kind: Kind::Kill, .. }) => {
                let kill = async {
                    sleep(chosen.delay).await;
                    proxy.kill(Victim::Command, chosen, run).await
                };
                let (took, killed) = tokio::join!(async { self.send().await.map(|_| start.elapsed()) }, kill);
                killed?;
                took.into_iter().for_each(|took| proxy.state().miss(&place, took));
                return Err("chaos: the process was killed".into());
            }
            Some(chosen) => tokio::join!(self.send(), proxy.kill(Victim::Leader, chosen, run)).0,
            None => self.send().await,
        };
        let response = response.inspect_err(|_| _ = proxy.state().to_hurry.insert(run))?;
        let mut state = proxy.state();
        if response.status().is_success()
            && let Some(lost) = state.succeed(run, &place, start.elapsed())
        {
            state.webhooks.ended.extend((lost.moment == Moment::Last).then_some(run));
            return Err("chaos: the result was lost".into());
        }
        state.webhooks.answered.insert(run);
        Ok(response)
    }

    async fn send_stale(self, chosen: Chosen, successor: oneshot::Receiver<()>) -> Result<(), Error> {
        let has_met = tokio::time::timeout(SUCCESSOR_TIMEOUT, successor).await.is_ok();
        // After a run's last attempt there is no successor.
        if has_met || self.proxy.client.get_run(self.run).await?.state.is_finished() {
            self.proxy.state().hit(chosen.index, self.run);
        }
        self.send().await.map(drop)
    }
}
