//! The machines of the restore workload. Its nodes are a cluster of their own, which the observers leave out.

use std::collections::BTreeMap;
use std::error::Error;

use bytes::Bytes;
use campanile_model::NodeId;
use campanile_raft::ReplicaConfig;
use campanile_raft::restore::{Options, Source, begin_cluster};
use campanile_seam::Clock;
use campanile_server::{Node, NodeConfig};
use campanile_store::Loader;
use campanile_store::engine::MemDisk;
use http::{Request, Response};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use madsim::runtime::Handle;
use rand::rngs::SmallRng;

use super::receiver;
use super::steady::set_sync_delay;
use crate::history::Event;
use crate::workload::receiver::Receiver;
use crate::workload::recorder::Recorder;
use crate::workload::restore::{self, Backup, RECEIVER, Site};

const NODE: NodeId = NodeId(1);

pub struct RestoreSite {
    /// The settings of a node of the main cluster.
    config: NodeConfig,
    machines: Vec<madsim::task::NodeId>,
}

impl RestoreSite {
    pub fn new(config: NodeConfig) -> Self {
        Self { config, machines: Vec::new() }
    }

    pub async fn run(mut self, rng: SmallRng, recorder: Recorder) {
        let for_requests = recorder.clone();
        let respond = move |_, request: Request<Incoming>, _| {
            let recorder = for_requests.clone();
            async move {
                let (head, body) = request.into_parts();
                let body = body.collect().await.map_err(|error| error.to_string())?.to_bytes();
                recorder.record(Event::Restore(restore::arrival(head.uri.path(), &head.headers, &body)));
                Ok(Response::new(Empty::<Bytes>::new()))
            }
        };
        campanile_seam::spawn(receiver::serve(RECEIVER, Receiver::new(RECEIVER, recorder.clone()), respond));
        if let Err(error) = restore::run(&mut self, rng, &recorder).await {
            let what = "the result of the restore workload".to_owned();
            recorder.record(Event::ObservationFailed { node: NodeId(0), what, error });
        }
        self.kill();
    }

    fn kill(&self) {
        self.machines.last().inspect(|machine| Handle::current().kill(**machine));
    }
}

impl Site for &mut RestoreSite {
    fn replace(&mut self, restored_from: Option<Backup>) -> Result<String, String> {
        self.kill();
        let ip = format!("10.0.1.{}", self.machines.len() + 1);
        let api = format!("{ip}:7701");
        let peer = format!("{ip}:7801");
        let disk = MemDisk::new();
        let members = BTreeMap::from([(NODE, peer.clone())]);
        if let Some(backup) = restored_from {
            load(&disk, backup, members.clone()).map_err(|error| error.to_string())?;
        }
        set_sync_delay(&disk, campanile_model::Millis(0));
        let replica = ReplicaConfig::new(NODE, members, peer, api.clone());
        let config =
            NodeConfig { listen: Some(api.clone()), replica, access: None, connector: None, ..self.config.clone() };
        let start = move || {
            let starting = Node::start(config.clone(), disk.attach(), Clock::system());
            async move { drop(starting.await.expect("the node starts").failed().await) }
        };
        let simulation = Handle::current();
        let builder = simulation.create_node().name(&ip).ip(ip.parse().expect("a valid IP address"));
        let machine = builder.init(start).build().id();
        self.machines.push(machine);
        Ok(api)
    }

    fn restart(&mut self) {
        self.kill();
        self.machines.last().inspect(|machine| Handle::current().restart(**machine));
    }
}

/// Does what `campanile restore` does.
fn load(
    disk: &MemDisk,
    Backup { dump, pages }: Backup,
    members: BTreeMap<NodeId, String>,
) -> Result<(), Box<dyn Error>> {
    let loader = Loader::open(disk.attach())?;
    pages.into_iter().try_for_each(|page| loader.add(page))?;
    loader.finish(dump.index)?;
    let cluster = dump.cluster_id.parse().map_err(|_| "invalid cluster id")?;
    let mut source = Source { cluster, replaces: Vec::new(), index: dump.index, loss: None };
    begin_cluster(disk.attach(), &mut source, NODE, &Options { members, ..Options::default() })?;
    Ok(())
}
