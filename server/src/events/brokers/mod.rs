//! The node's use of message brokers: it reads the sources that it holds, and publishes for the executor.
//!
//! A source belongs to a shard, so the shard's owner holds it under its delivery lease, and it moves when the shard does.

mod message;
mod publish;
mod source;

use std::collections::BTreeMap;
use std::sync::Arc;

use campanile_model::{BrokerSpec, LogPosition, ShardOwner, SourceRow, SourceSpec};
use campanile_seam::broker::Connector;
use campanile_seam::{self as seam};
use campanile_store::{Effect, StoreResult};
use tokio::sync::oneshot;

use crate::service::Service;
pub use publish::Publishers;
use source::Source;

const EFFECT_BUFFER: usize = 16;

/// What a source's connection was made from. The source is restarted when this changes.
type Settings = (LogPosition, SourceSpec, Option<BrokerSpec>, ShardOwner);

/// Reads the sources that this node holds, until the node stops.
pub async fn read_sources(service: Service, connector: Option<Arc<dyn Connector>>) -> StoreResult<()> {
    let is_relevant = |effect: &Effect| matches!(effect, Effect::SourcesChanged | Effect::ShardsMoved);
    let mut effects = service.replica.subscribe("sources", EFFECT_BUFFER, is_relevant);
    // Dropping a sender stops its source.
    let mut running: BTreeMap<(String, String), (Settings, oneshot::Sender<()>)> = BTreeMap::new();
    loop {
        let held = held_sources(&service)?;
        running.retain(|name, (settings, _)| held.get(name) == Some(settings));
        for ((namespace, name), settings) in held {
            let (service, connector, holder) = (service.clone(), connector.clone(), settings.3);
            running.entry((namespace.clone(), name.clone())).or_insert_with(|| {
                let (stop, stopped) = oneshot::channel();
                seam::spawn(async move {
                    let source = Source { service, connector, namespace, name, holder };
                    tokio::select! {
                        biased;
                        _ = stopped => {}
                        () = source.run() => {}
                    }
                });
                (settings, stop)
            });
        }
        if effects.next().await.is_none() {
            return Ok(());
        }
    }
}

/// Returns the sources that this node is to read, by namespace and name.
fn held_sources(service: &Service) -> StoreResult<BTreeMap<(String, String), Settings>> {
    let (view, mut held) = (service.view(), BTreeMap::new());
    let shards = view.shards()?.shards;
    for (namespace, name, row) in view.all_named::<SourceRow>(None)? {
        let holder = shards[usize::from(row.shard().0)];
        if holder.owner == service.node && !row.spec.paused && !view.is_held() {
            let broker = view.named("", &row.spec.broker)?;
            held.insert((namespace, name), (row.id, row.spec, broker, holder));
        }
    }
    Ok(held)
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
