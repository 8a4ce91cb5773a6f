//! The node's use of message brokers: it reads the sources that it holds, and publishes for the executor.
//!
//! A source belongs to a shard, so the shard's owner holds it under its delivery lease, and it moves when the shard does.

mod progress;
mod publish;
mod room;
mod sessions;
mod source;

use std::collections::BTreeMap;
use std::sync::Arc;

use campanile_model::{AbandonedSession, BrokerSpec, Labels, LogPosition, ShardOwner, SourceRow, SourceSpec};
use campanile_seam::broker::Connector;
use campanile_seam::{self as seam};
use campanile_store::{Effect, StoreResult};
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;

use crate::service::Service;
pub use publish::Publishers;
use source::Source;

const EFFECT_BUFFER: usize = 16;

/// What this node is to do for a source. The work starts again when this changes.
#[derive(Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a node has few sources")]
enum Duty {
    /// The definitions are without their labels.
    Read {
        namespace: String,
        name: String,
        spec: SourceSpec,
        broker: Option<Box<BrokerSpec>>,
        holder: ShardOwner,
    },
    EndSession(Box<AbandonedSession>),
}

/// Completes when its sender is dropped.
type Signal = Shared<oneshot::Receiver<()>>;

fn signal() -> (oneshot::Sender<()>, Signal) {
    let (sender, receiver) = oneshot::channel();
    (sender, receiver.shared())
}

/// Reads the sources that this node holds, until the node stops.
pub async fn read_sources(service: Service, connector: Option<Arc<dyn Connector>>) -> StoreResult<()> {
    let is_relevant = |effect: &Effect| matches!(effect, Effect::SourcesChanged | Effect::ShardsMoved);
    let mut effects = service.replica.subscribe("sources", EFFECT_BUFFER, is_relevant);
    // By the source's id. Dropping a sender stops its work.
    let mut running: BTreeMap<LogPosition, (Duty, oneshot::Sender<()>)> = BTreeMap::new();
    let mut endings: BTreeMap<LogPosition, Signal> = BTreeMap::new();
    loop {
        // Shards move after the level has risen, so this runs again then.
        let duties = if service.replica.levels().is_served() { duties(&service)? } else { BTreeMap::new() };
        running.retain(|id, (duty, _)| duties.get(id) == Some(duty));
        endings.retain(|_, ended| ended.clone().now_or_never().is_none());
        for (id, duty) in duties {
            running.entry(id).or_insert_with(|| {
                let (stop, stopped) = signal();
                let (end, ended) = signal();
                let work = fulfil(service.clone(), connector.clone(), duty.clone(), stopped);
                let earlier = endings.insert(id, ended);
                seam::spawn(async move {
                    // The earlier reader first acknowledges what it has committed.
                    futures::future::OptionFuture::from(earlier).await;
                    work.await;
                    drop(end);
                });
                (duty, stop)
            });
        }
        if effects.next().await.is_none() {
            return Ok(());
        }
    }
}

async fn fulfil(service: Service, connector: Option<Arc<dyn Connector>>, duty: Duty, stopped: Signal) {
    match duty {
        Duty::Read { namespace, name, holder, .. } => {
            Source { service, connector, namespace, name, holder, stopped }.run().await
        }
        Duty::EndSession(session) => tokio::select! {
            biased;
            _ = stopped => {}
            () = sessions::end(&service, connector, &session) => {}
        },
    }
}

fn duties(service: &Service) -> StoreResult<BTreeMap<LogPosition, Duty>> {
    let view = service.view();
    let mut duties = BTreeMap::new();
    let shards = view.shards()?.shards;
    let holder = |row: &SourceRow| {
        Some(shards[usize::from(row.shard().0)]).filter(|holder| holder.owner == service.node && !view.is_held())
    };
    for (namespace, name, row) in view.all_named::<SourceRow>(None)? {
        if let Some(holder) = holder(&row).filter(|_| !row.spec.paused) {
            let mut broker = view.named::<BrokerSpec>("", &row.spec.broker)?.map(Box::new);
            broker.iter_mut().for_each(|broker| broker.labels = Labels::new());
            duties.insert(row.id, Duty::Read { namespace, name, spec: row.spec.without_labels(), broker, holder });
        }
    }
    let abandoned = view.all_named::<AbandonedSession>(None)?.into_iter().map(|(.., session)| session);
    let held = abandoned.filter(|session| holder(&session.source).is_some());
    duties.extend(held.map(|session| (session.source.id, Duty::EndSession(Box::new(session)))));
    Ok(duties)
}

/// Returns a broker's definition with its secrets, if the namespace may use it.
fn usable_broker(service: &Service, namespace: &str, name: &str) -> Result<BrokerSpec, String> {
    let stored = service.view().named("", name).map_err(|error| error.to_string())?;
    service.secrets.fill_in_broker(BrokerSpec::usable(stored, name, namespace).map_err(|rejection| rejection.message)?)
}

/// Bounds a call to a broker.
async fn with_timeout<T>(call: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(15);
    let silent = || Err(format!("the broker did not answer within {} s", TIMEOUT.as_secs()));
    seam::timeout(TIMEOUT, call).await.unwrap_or_else(silent)
}
