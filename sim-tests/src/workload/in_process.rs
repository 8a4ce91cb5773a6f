//! The node of a rule seed, which its workloads call without a network.
//!
//! The state is thread-local, because a process runs one simulation, on one thread.

use std::cell::RefCell;

use campanile_client::Client;
use campanile_raft::Replica;
use campanile_server::Node;

thread_local! {
    static NODE: RefCell<Option<(Client, Replica)>> = const { RefCell::new(None) };
}

/// Sends all requests of the workloads to this node from now on, whichever address they name.
pub fn serve(node: &Node) {
    NODE.set(Some((Client::in_process(node.own_router()), node.replica().clone())));
}

/// Lets go of the node. It must be dropped while the simulation still runs.
pub fn stop() {
    NODE.take();
}

pub fn client(namespace: &str) -> Option<Client> {
    NODE.with_borrow(|node| node.as_ref().map(|(client, _)| client.with_namespace(namespace)))
}

pub fn replica() -> Option<Replica> {
    NODE.with_borrow(|node| node.as_ref().map(|(_, replica)| replica.clone()))
}
