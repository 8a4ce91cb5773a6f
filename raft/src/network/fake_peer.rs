//! A client that claims to be a node, with which the simulator tests peer authentication.

use std::sync::Arc;
use std::time::Duration;

use campanile_model::{Level, NodeId};
use campanile_seam::tls::Tls;
use campanile_store::engine::MemDisk;

use super::channel::{CallError, Channel};
use super::wire::{HELLO, HelloResponse, READ_INDEX, ReadIndexResponse};
use crate::cluster_id::ClusterId;
use crate::identity::{Build, DiskContents, Identity};
use crate::levels::Levels;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Sends a hello call with this certificate, claiming to be the node `claimed`. Returns whether the call was accepted,
/// or `None` if there was no response.
pub async fn is_accepted_as_peer(tls: Tls, claimed: NodeId, to: NodeId, address: String) -> Option<bool> {
    let channel = Channel::new(identity(tls, claimed)?, Arc::default(), to, address, TIMEOUT);
    was_accepted(channel.call_empty::<HelloResponse>(HELLO, TIMEOUT).await)
}

/// Like [`is_accepted_as_peer`], with a call that only cluster members may make. Learns the cluster id from the called
/// node first.
pub async fn is_accepted_as_member(tls: Tls, claimed: NodeId, to: NodeId, address: String) -> Option<bool> {
    let identity = identity(tls, claimed)?;
    let channel = Channel::new(identity.clone(), Arc::default(), to, address, TIMEOUT);
    let hello: HelloResponse = channel.call_empty(HELLO, TIMEOUT).await.ok()?;
    identity.join(ClusterId(hello.cluster?)).ok()?;
    was_accepted(channel.call_empty::<ReadIndexResponse>(READ_INDEX, TIMEOUT).await)
}

/// Returns the identity of a node with an empty disk.
fn identity(tls: Tls, claimed: NodeId) -> Option<Identity> {
    let build = Build { levels: Levels::new(Level::NEWEST), tls: Some(tls) };
    Identity::open(MemDisk::new().attach(), claimed, build, DiskContents { log: None, state: false }).ok()
}

fn was_accepted<A>(response: Result<A, CallError>) -> Option<bool> {
    match response {
        Ok(_) => Some(true),
        Err(CallError::Refused { .. }) => Some(false),
        Err(_) => None,
    }
}
