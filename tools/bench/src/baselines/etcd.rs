//! Baseline: a three-member etcd on loopback, with its default settings. Like a cluster of ours, it acknowledges a write
//! once a majority has synced it.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use super::external::{self, ExternalServer, free_address};
use crate::grpc::{self, Method};
use crate::load::Submitted;

const PUT: &str = "/etcdserverpb.KV/Put";
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// A running cluster, which is removed with its data when dropped.
pub struct Etcd {
    _members: Vec<ExternalServer>,
    _directory: TempDir,
    clients: Vec<String>,
}

impl Etcd {
    /// Starts a cluster, and waits until every member takes writes. Returns `None` if etcd is not installed.
    pub async fn start(scratch: &Path) -> Result<Option<Self>> {
        let directory = tempfile::Builder::new().prefix("campanile-").tempdir_in(scratch)?;
        let addresses = (0..3).map(|_| Ok((free_address()?, free_address()?))).collect::<Result<Vec<_>>>()?;
        let peers: Vec<_> = addresses.iter().enumerate().map(|(n, (_, peer))| format!("m{n}=http://{peer}")).collect();
        let mut members = Vec::new();
        for (n, (client, peer)) in addresses.iter().enumerate() {
            let client_url = format!("http://{client}");
            let peer_url = format!("http://{peer}");
            let mut command = Command::new("etcd");
            command.args(["--name", &format!("m{n}"), "--initial-cluster", &peers.join(",")]);
            command.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
            command.args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url]);
            command.arg("--data-dir").arg(directory.path().join(n.to_string()));
            let Some(member) = external::start(command, *peer).await? else { return Ok(None) };
            members.push(member);
        }
        let clients: Vec<String> = addresses.iter().map(|(client, _)| client.to_string()).collect();
        let deadline = Instant::now() + ELECTION_TIMEOUT;
        for client in &clients {
            let write = || async { Method::connect(client, PUT).await?.call(grpc::message(&[(1, b"ready")])).await };
            while !matches!(timeout(Duration::from_secs(1), write()).await, Ok(Ok(_))) {
                ensure!(Instant::now() < deadline, "etcd at {client} takes no writes");
                sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(Some(Self { _members: members, _directory: directory, clients }))
    }

    /// Writes `value` under new keys that start with `prefix`, through all members.
    pub async fn write(&self, prefix: u32, value: String, clients: usize, within: Duration) -> Result<Submitted> {
        let put = move |n| grpc::message(&[(1, format!("task/{prefix}/{n:012}").as_bytes()), (2, value.as_bytes())]);
        grpc::closed_loop(&self.clients, PUT, clients, within, put).await
    }
}
