//! Warns about tasks whose label selectors match no worker or node.

use std::collections::BTreeSet;
use std::time::Duration;

use campanile_model::api::Warning;
use campanile_model::{
    Labels, NODE_LABEL, NodeState, Target, TaskSpec, Timestamp, WorkerState, labels_match, limits, parse_node_worker,
};
use campanile_seam as seam;
use campanile_store::{View, WorkerQuery};

use super::{Service, ServiceResult};

/// The longest that these warnings may delay a response.
const WARNING_TIMEOUT: Duration = Duration::from_millis(500);

/// A queue, and the label sets that a task requires of its workers.
type Selector = (String, Vec<Labels>);

impl Service {
    /// Returns, for each definition, a warning if no worker of its queue has the required labels.
    ///
    /// A queue without workers gives no warning: nodes register only once a namespace has work for them, and until then
    /// only their ids are known.
    pub async fn selector_warnings(&self, namespace: &str, specs: &[&TaskSpec]) -> Vec<Option<Warning>> {
        let selectors: Vec<Option<Selector>> = specs.iter().map(|spec| selector_of(spec)).collect();
        // Many tasks share a selector.
        let distinct: BTreeSet<Selector> = selectors.iter().flatten().cloned().collect();
        if distinct.is_empty() {
            return vec![None; specs.len()];
        }
        let now = self.clock.now();
        let owned_namespace = namespace.to_owned();
        let scan = self.read(namespace, move |view| unmatched_selectors(view, &owned_namespace, distinct, now));
        let unmatched = seam::timeout(WARNING_TIMEOUT, scan).await.and_then(Result::ok).unwrap_or_default();
        let is_unmatched =
            |required: &Option<Selector>| required.as_ref().is_some_and(|required| unmatched.contains(required));
        specs.iter().zip(&selectors).map(|(spec, required)| is_unmatched(required).then(|| warning(spec))).collect()
    }
}

/// Returns a task's selector, if it requires any labels.
fn selector_of(spec: &TaskSpec) -> Option<Selector> {
    let of_broadcast = spec.broadcast.as_ref().map(|broadcast| &broadcast.labels);
    let labels = spec.target.labels().into_iter().chain(of_broadcast).filter(|labels| !labels.is_empty());
    let labels: Vec<Labels> = labels.cloned().collect();
    if labels.is_empty() { None } else { Some((spec.target.queue()?, labels)) }
}

/// Returns the selectors that no worker of their queue matches.
fn unmatched_selectors(
    view: &View,
    namespace: &str,
    selectors: BTreeSet<Selector>,
    now: Timestamp,
) -> ServiceResult<BTreeSet<Selector>> {
    let page =
        view.list_workers(&WorkerQuery { namespace: namespace.to_owned(), after: None, max: limits::PAGE_ITEMS })?;
    // With more than one page of workers, skip the check of their labels.
    let workers = if page.next.is_none() { page.items } else { Vec::new() };
    let nodes: Vec<NodeState> = view.nodes()?.into_iter().filter(|node| node.up).collect();
    let is_unknown_node = |id: &String| !nodes.is_empty() && !nodes.iter().any(|node| node.id.to_string() == *id);
    let is_unmatched = |(queue, label_sets): &Selector| {
        let mut serving = workers.iter().filter(|(name, row)| serves(queue, name, row, now)).peekable();
        let has_all = |row: &WorkerState| label_sets.iter().all(|labels| labels_match(labels, &row.about.labels));
        (queue.starts_with('@') && label_sets.iter().filter_map(|labels| labels.get(NODE_LABEL)).any(is_unknown_node))
            || (serving.peek().is_some() && !serving.any(|(_, row)| has_all(row)))
    };
    Ok(selectors.into_iter().filter(is_unmatched).collect())
}

fn warning(spec: &TaskSpec) -> Warning {
    let field = match spec.target {
        _ if spec.broadcast.as_ref().is_some_and(|broadcast| !broadcast.labels.is_empty()) => "broadcast.labels",
        Target::Exec(_) => "target.exec.labels",
        Target::Handler(_) => "target.handler.labels",
        Target::Backup(_) => "target.backup.labels",
        Target::Plugin(_) => "target.plugin.labels",
        Target::Queue(_) | Target::Http(_) | Target::Workflow(_) | Target::Publish(_) => "target.queue.labels",
    };
    let message = "no live worker or node has all of these labels; runs will not start until one does";
    Warning { code: "no_workers".into(), message: message.into(), field: Some(field.into()) }
}

/// Returns whether a worker claims from a queue, and has been seen recently.
pub(super) fn serves(queue: &str, name: &str, row: &WorkerState, now: Timestamp) -> bool {
    let is_live = !row.is_gone(now);
    let queues = &row.about.queues;
    // Nodes always list their queues. Earlier builds did not record those of other workers.
    let may_serve = queues.is_empty() && parse_node_worker(name).is_none() && !queue.starts_with('@');
    is_live && (may_serve || queues.iter().any(|served| served == queue))
}
