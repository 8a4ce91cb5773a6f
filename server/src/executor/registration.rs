//! The queues that this node serves as a worker, and how it registers them in the log.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use campanile_model::{
    AboutWorker, DURABLE_LABEL, EXCLUDED_NODES_LABEL, EXEC_QUEUE, HANDLER_QUEUE, Labels, NodeId, WorkerDetails,
    WorkerName, excluded_nodes, labels_match, node_labels, node_worker, parse_private_queue,
};
use campanile_store::StoreError;

use super::{Executor, RETRY_DELAY};

/// Interval at which the node registers again as a worker.
const REGISTER_INTERVAL: Duration = Duration::from_secs(15);

impl Executor {
    pub(super) fn worker(&self, namespace: &str) -> WorkerName {
        WorkerName { namespace: namespace.to_owned(), name: node_worker(self.node) }
    }

    /// Returns whether this node can execute the runs of a queue.
    fn serves(&self, queue: &str) -> bool {
        match queue.strip_prefix(HANDLER_QUEUE) {
            Some(name) => self.backends.handlers.contains(name),
            None if queue == campanile_model::PUBLISH_QUEUE => self.backends.publishers.is_some(),
            None if queue == campanile_model::BACKUP_QUEUE => self.backends.backups.is_some(),
            None if queue == campanile_model::PLUGIN_QUEUE => cfg!(feature = "plugins"),
            None => queue == EXEC_QUEUE && self.backends.commands().is_some(),
        }
    }

    /// Returns whether this node may claim the runs of a queue that have stored steps.
    pub(super) fn runs_functions(&self, queue: &str) -> bool {
        queue.strip_prefix(HANDLER_QUEUE).is_some_and(|name| self.backends.handlers.is_durable(name))
    }

    /// Returns whether this node's claims from a queue get the runs with this selector.
    pub(super) fn matches(&self, queue: &str, selector: &Labels) -> bool {
        if !selector.contains_key(DURABLE_LABEL) {
            return labels_match(selector, &self.labels);
        }
        let mut others = selector.clone();
        others.remove(DURABLE_LABEL);
        self.runs_functions(queue) && labels_match(&others, &self.labels)
    }

    /// Returns the served queue that `queue` belongs to, if this node may claim from it. This node's private queue maps
    /// to the shared one.
    pub(super) fn served_queue(&self, queue: &str) -> Option<String> {
        let (queue, worker) = parse_private_queue(queue).map_or((queue, None), |(queue, worker)| (queue, Some(worker)));
        let is_for_this_node = worker.is_none_or(|worker| worker == self.worker("").name);
        (is_for_this_node && queue.starts_with('@') && self.serves(queue)).then(|| queue.to_owned())
    }

    /// Rebuilds the set of served queues from the tables, and schedules claims where runs wait.
    pub(super) fn scan_queues(&mut self) -> Result<(), StoreError> {
        let now = self.clock.instant();
        let view = self.service.view();
        self.served.clear();
        for namespace in view.namespaces()?.into_keys() {
            // The log may still list queues that this node served before it restarted.
            if view.worker(&self.worker(&namespace))?.is_some_and(|row| !row.about.queues.is_empty()) {
                self.served.insert(namespace, BTreeSet::new());
            }
        }
        for (namespace, queue, row) in view.first_queues(usize::MAX)? {
            let Some(queue) = self.served_queue(&queue) else { continue };
            self.served.entry(namespace.clone()).or_default().insert(queue.clone());
            if row.waiting > 0 {
                self.claim_at.entry((namespace, queue)).or_insert(now);
            }
        }
        self.next_registration = now;
        Ok(())
    }

    /// Returns the queues and labels that this node registers in a namespace.
    pub(super) fn worker_info(&self, namespace: &str) -> AboutWorker {
        let queues = self.served.get(namespace).into_iter().flatten().cloned().collect();
        let mut labels = self.labels.clone();
        if self.served.get(namespace).into_iter().flatten().any(|queue| self.runs_functions(queue)) {
            labels.insert(DURABLE_LABEL.to_owned(), String::new());
        }
        WorkerDetails { busy: self.command_slots.clone().err(), ..WorkerDetails::default() }.store_in(&mut labels);
        AboutWorker { queues, labels, ..AboutWorker::default() }
    }

    /// Registers this node and its queues in every namespace that it serves. A namespace with no queues left gets one
    /// last, empty registration.
    pub(super) fn register(&mut self, now: Instant) {
        self.next_registration = now + REGISTER_INTERVAL;
        let view = self.service.view();
        if !self.service.replica.levels().is_served() {
            // The first leader raises the level in a moment.
            self.next_registration = now + if self.served.is_empty() { REGISTER_INTERVAL } else { RETRY_DELAY };
            return;
        }
        for (namespace, queues) in &mut self.served {
            // Ignore read errors: the next scan reports them.
            queues.retain(|queue| !matches!(view.queue(namespace, queue), Ok(None)));
        }
        for namespace in self.served.keys() {
            self.service.waiters.register(self.worker(namespace), self.worker_info(namespace));
        }
        self.served.retain(|_, queues| !queues.is_empty());
        let stranded: Vec<String> =
            self.served.keys().filter(|namespace| self.stranded_selector(namespace).is_some()).cloned().collect();
        for namespace in stranded {
            self.claim_at.entry((namespace, EXEC_QUEUE.to_owned())).or_insert(now);
        }
    }

    /// Returns the label selector of commands that this node and all other live nodes have declined. The nodes that
    /// have not declined them are gone. So that these commands do not wait forever, this node claims them and declines
    /// them again.
    pub(super) fn stranded_selector(&self, namespace: &str) -> Option<Labels> {
        // Ignore read errors: the next scan reports them.
        let queue = self.service.view().queue(namespace, EXEC_QUEUE).ok().flatten()?;
        let waiting = queue.selectors().iter().filter(|selector| selector.waiting > 0).map(|selector| &selector.labels);
        let declined: Vec<&Labels> = waiting.filter(|selector| excluded_nodes(selector).contains(&self.node)).collect();
        if declined.is_empty() {
            return None;
        }
        let others = self.other_exec_nodes(namespace);
        declined.into_iter().find(|selector| !others.iter().any(|other| labels_match(selector, other))).cloned()
    }

    /// Returns the labels of the other live nodes that run commands.
    pub(super) fn other_exec_nodes(&self, namespace: &str) -> Vec<Labels> {
        let view = self.service.view();
        let now = self.clock.now();
        let labels_of = |node: NodeId| {
            let worker = WorkerName { namespace: namespace.to_owned(), name: node_worker(node) };
            let row = view.worker(&worker).ok()?.filter(|row| row.is_present(now))?;
            let AboutWorker { queues, mut labels, .. } = row.about;
            // A node that last claimed stranded commands still has this label in its row.
            labels.remove(EXCLUDED_NODES_LABEL);
            labels.extend(node_labels(node));
            queues.iter().any(|queue| queue == EXEC_QUEUE).then_some(labels)
        };
        let nodes = view.nodes().unwrap_or_default().into_iter().map(|node| node.id);
        nodes.filter(|node| *node != self.node).filter_map(labels_of).collect()
    }
}
