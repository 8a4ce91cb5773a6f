//! Deregisters a node as a worker.

use campanile_model::{AboutWorker, Command, NodeId, WorkerName, node_worker};
use campanile_store::{StoreError, View};

/// Workers updated or forgotten by one log entry.
pub(crate) const WORKER_BATCH: usize = 1000;

/// Builds the commands that deregister a removed node as a worker. Otherwise a run that all other nodes have declined
/// would wait a minute for it.
pub(crate) fn deregistration_commands(view: &View, node: NodeId) -> Result<Vec<Command>, StoreError> {
    let served = served_by(view, node)?;
    Ok(served.chunks(WORKER_BATCH).map(|workers| Command::HearWorkers { workers: workers.to_vec() }).collect())
}

/// Returns the node's worker name in each namespace where it serves queues, with the empty metadata that deregisters
/// it.
fn served_by(view: &View, node: NodeId) -> Result<Vec<(WorkerName, AboutWorker)>, StoreError> {
    let mut served = Vec::new();
    for namespace in view.namespaces()?.into_keys() {
        let worker = WorkerName { namespace, name: node_worker(node) };
        if view.worker(&worker)?.is_some_and(|stored| !stored.about.queues.is_empty()) {
            served.push((worker, AboutWorker::default()));
        }
    }
    Ok(served)
}

#[cfg(test)]
mod tests {
    use campanile_model::EXEC_QUEUE;

    use super::*;
    use crate::testing::OneNode;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_removed_node_is_deregistered_as_a_worker() {
        let node = OneNode::start().await;
        let about = AboutWorker { queues: vec![EXEC_QUEUE.into()], ..AboutWorker::default() };
        let worker = |id| WorkerName { namespace: "default".into(), name: node_worker(NodeId(id)) };
        let workers = vec![(worker(2), about.clone()), (worker(3), about)];
        node.write(Command::HearWorkers { workers }).await;
        let served = |id| served_by(&node.replica.store().view(), NodeId(id)).unwrap();
        assert_eq!([served(2).len(), served(3).len()], [1, 1]);
        node.write(Command::HearWorkers { workers: served(2) }).await;
        assert_eq!([served(2).len(), served(3).len()], [0, 1]);
        node.stop().await;
    }
}
