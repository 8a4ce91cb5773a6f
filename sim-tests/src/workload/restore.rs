//! The restore workload. A cluster of its own takes orders as events, is backed up, works on, and is lost. It is
//! restored with a hold, and the producer sends all its events again.
//!
//! The receiver tells the pieces of work apart by their URLs and bodies, and records them as [`RestoreEvent`]s.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use campanile_client::{Client, Condition, Error};
use campanile_model::api::Dump;
use campanile_model::{DEFAULT_NAMESPACE, TaskSpec, codec};
use campanile_store::DumpPage;
use http::HeaderMap;
use rand::RngExt;
use rand::rngs::SmallRng;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::nodes::Nodes;
use super::recorder::Recorder;
use crate::history::{Event, RestoreEvent};

pub const RECEIVER: &str = "10.0.8.9:9000";
/// The pieces of work of every order.
const PIECES: [&str; 11] =
    ["reserve", "pack 0", "pack 1", "poll", "part 0", "part 1", "thank", "charge", "refund", "audit", "notify"];
/// How long the restored cluster gets for its work.
const DRAIN_TIME: Duration = Duration::from_secs(15);

/// A backup, as the API gives it.
pub struct Backup {
    pub dump: Dump,
    pub pages: Vec<DumpPage>,
}

/// The machines of the workload's cluster.
pub trait Site {
    /// Destroys the node that runs, if any, and starts another. Returns its API address.
    fn replace(&mut self, restored_from: Option<Backup>) -> Result<String, String>;
    /// Kills the node, and starts it again.
    fn restart(&mut self);
}

fn definitions() -> [(&'static str, TaskSpec); 6] {
    let call = |path: &str| json!({"http": {"url": format!("http://{RECEIVER}/{path}")}});
    let order = json!({"order": "payload.order"});
    let step = |path: &str, needs: &[&str]| json!({"target": call(path), "with": order, "needs": needs});
    let placed = json!([{"event": {"type": "placed"}}]);
    let mut pack = step("pack", &["wait"]);
    let mut charge = step("charge", &["wait"]);
    pack["for_each"] = json!({"items": [1, 1]});
    charge["undo"] = json!({"target": call("refund"), "with": order});
    let ships = json!({
        "reserve": step("reserve", &[]),
        "wait": {"needs": ["reserve"], "sleep": "2s"},
        "pack": pack,
        "poll": step("poll", &["pack"]),
        "print": {"needs": ["wait"], "task": "print", "with": order},
    });
    // The second step has no such field, and fails.
    let fails = json!({"wait": {"sleep": "1s"}, "charge": charge, "fail": {"needs": ["charge"], "target": call("fail"), "with": {"no": "payload.no"}}});
    let specs = [
        ("print", json!({"target": call("part"), "shards": 2})),
        ("thank", json!({"target": call("thank")})),
        ("notify", json!({"target": call("notify")})),
        ("ship", json!({"triggers": placed, "target": {"workflow": {"steps": ships}}, "on_success": "thank"})),
        ("bill", json!({"triggers": placed, "target": {"workflow": {"steps": fails}}, "on_failure": "notify"})),
        ("audit", json!({"triggers": [{"event": {"type": "placed"}, "delay": "1500ms"}], "target": call("audit")})),
    ];
    specs.map(|(name, spec)| (name, serde_json::from_str(&spec.to_string()).expect("the definition is valid")))
}

/// Describes a request to the receiver.
pub fn arrival(path: &str, headers: &HeaderMap, body: &[u8]) -> RestoreEvent {
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let order = body.get("order").unwrap_or(&body["payload"]["order"]);
    let index = header("campanile-part-index").or(header("campanile-item")).map(|index| format!(" {index}"));
    let work = format!("{}{} of order {order}", path.trim_start_matches('/'), index.unwrap_or_default());
    RestoreEvent::Arrived { work, id: header("webhook-id").unwrap_or_default().to_owned() }
}

pub async fn run(mut site: impl Site, mut rng: SmallRng, recorder: &Recorder) -> Result<(), String> {
    let orders = rng.random_range(3..10);
    let failed = |error: Error| error.to_string();
    let mut nodes = Nodes::new(vec![site.replace(None)?], DEFAULT_NAMESPACE);
    for (name, spec) in &definitions() {
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await };
        nodes.call_with_retry(put).await.map_err(failed)?;
    }
    let backup_after = rng.random_range(0..orders);
    let mut backup = None;
    for order in 0..orders {
        place(&mut nodes, order).await.map_err(failed)?;
        sleep(Duration::from_millis(rng.random_range(0..1500))).await;
        if order == backup_after {
            backup = Some(nodes.call_with_retry(back_up).await.map_err(failed)?);
        }
    }
    sleep(Duration::from_millis(rng.random_range(0..4000))).await;

    let mut nodes = Nodes::new(vec![site.replace(backup)?], DEFAULT_NAMESPACE);
    // Requests of the lost node may still be on their way.
    sleep(Duration::from_millis(200)).await;
    recorder.record(Event::Restore(RestoreEvent::Held));
    // In another order, so that no count gives the same number again.
    for order in (0..orders).rev() {
        place(&mut nodes, order).await.map_err(failed)?;
    }
    sleep(Duration::from_millis(rng.random_range(0..4000))).await;
    recorder.record(Event::Restore(RestoreEvent::Resumed));
    nodes.call_with_retry(|client| async move { client.resume_cluster().await }).await.map_err(failed)?;
    if rng.random_bool(0.5) {
        sleep(Duration::from_millis(rng.random_range(0..2000))).await;
        site.restart();
    }
    sleep(DRAIN_TIME).await;
    let ordered = (0..orders).flat_map(|order| PIECES.map(|piece| format!("{piece} of order {order}"))).collect();
    recorder.record(Event::Restore(RestoreEvent::Drained { ordered }));
    Ok(())
}

async fn place(nodes: &mut Nodes, order: u32) -> Result<(), Error> {
    let event = &[json!({
        "specversion": "1.0", "type": "placed", "source": "/shop", "id": order.to_string(),
        "time": "2026-01-01T00:00:00Z", "data": {"order": order},
    })];
    nodes.call_with_retry(|client| async move { client.send_events(event).await }).await.map(drop)
}

async fn back_up(client: Client) -> Result<Backup, Error> {
    let dump = client.open_dump().await?;
    let mut pages = Vec::new();
    let mut cursor = Some(Vec::new());
    while let Some(from) = cursor {
        let page = client.read_dump(&dump.id, &URL_SAFE_NO_PAD.encode(from)).await?;
        let page: DumpPage = codec::decode(&page).expect("a node reads what it has written");
        cursor = page.next.clone();
        pages.push(page);
    }
    client.close_dump(&dump.id).await?;
    Ok(Backup { dump, pages })
}
