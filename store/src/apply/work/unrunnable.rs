//! Reassigns runs that a node claimed but cannot execute, because it lacks a program, a user or a permission. Such a
//! run waits for a node that has not refused it, however busy that node is. The attempt fails if no such node was seen
//! in the last minute.

use std::collections::BTreeSet;

use campanile_model::{
    EXCLUDED_NODES_LABEL, NodeId, QueueBinding, Run, WorkerState, excluded_nodes, labels_match, node_worker,
};
use campanile_seam::sometimes;

use crate::apply::context::Apply;
use crate::apply::runs::parts::NODE_REGISTRATION_DELAY;
use crate::error::StoreResult;
use crate::schema;

impl Apply<'_> {
    /// Requeues a run that its node refused, for the eligible nodes that have not refused it, and returns `None`. If
    /// there are none, or the run is cancelled, returns the run for the caller to finish the attempt. The next attempt
    /// is then open to all nodes again.
    pub fn reassign_unrunnable(&mut self, mut run: Run) -> StoreResult<Option<Run>> {
        let node = run.node();
        let Some(route) = run.work.as_mut().map(|work| &mut work.route) else { return Ok(Some(run)) };
        let mut refused = excluded_nodes(&route.labels);
        refused.extend(node);
        route.labels.remove(EXCLUDED_NODES_LABEL);
        let is_cancelled = run.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some());
        if is_cancelled {
            return Ok(Some(run));
        }
        if !self.has_other_eligible_node(route, &refused)? {
            sometimes!(RefusedByAll, route.worker.is_none());
            return Ok(Some(run));
        }
        sometimes!(RunReassigned);
        let refused: Vec<String> = refused.iter().map(NodeId::to_string).collect();
        route.labels.insert(EXCLUDED_NODES_LABEL.to_owned(), refused.join(","));
        self.requeue_after(run, Default::default())?;
        Ok(None)
    }

    /// Whether a node outside `refused` serves the route's queue and matches its labels.
    fn has_other_eligible_node(&self, route: &QueueBinding, refused: &BTreeSet<NodeId>) -> StoreResult<bool> {
        if route.worker.is_some() {
            return Ok(false);
        }
        // Nodes may not have registered for a new queue yet, so every node that is up counts.
        let is_new =
            self.queue_created_at(route).is_some_and(|at| at.saturating_add(NODE_REGISTRATION_DELAY) > self.time);
        for node in self.cached.nodes.values().filter(|node| !refused.contains(&node.id)) {
            let key = schema::worker_key(&route.namespace, &node_worker(node.id));
            let is_eligible = |row: WorkerState| {
                let about = &row.about;
                row.is_present(self.time)
                    && about.queues.contains(&route.queue)
                    && labels_match(&route.labels, &about.labels)
            };
            if (is_new && node.up) || schema::worker(&self.read(), &key)?.is_some_and(is_eligible) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::api::RetryAsked;
    use campanile_model::*;

    use crate::apply::testing::*;

    /// Sets up three nodes that run commands, one minute after their queue was created.
    fn three_nodes() -> Machine {
        let mut m = Machine::new();
        for node in [2, 3] {
            m.run(Command::NodeUp { node: NodeId(node), incarnation: 1, shards: Vec::new() });
        }
        m.create("a", TaskSpec::plain(Vec::new(), Target::Exec(ExecTarget::new(vec!["/bin/true".into()]))), None);
        m.now = at(60);
        let workers = [1, 2, 3].map(|node| (worker(&format!("node-{node}")), worker_info(node)));
        m.run(Command::HearWorkers { workers: workers.into() });
        m
    }

    fn worker_info(node: u64) -> AboutWorker {
        AboutWorker { labels: node_labels(NodeId(node)), queues: vec![EXEC_QUEUE.into()], ..AboutWorker::default() }
    }

    fn claim_as_node(m: &mut Machine, node: u64, about: AboutWorker) -> Option<(RunId, Token)> {
        let queues = vec![EXEC_QUEUE.to_owned(), private_queue(EXEC_QUEUE, &format!("node-{node}"))];
        let claimed = m.claim(Claim { queues, about, ..claim_of(&format!("node-{node}"), None, 9) });
        assert!(claimed.len() <= 1);
        claimed.first().map(|claimed| (claimed.run, claimed.token))
    }

    fn refuse_as_node(m: &mut Machine, node: u64, held: (RunId, Token)) -> CompleteReply {
        let error = format!("not on node {node}");
        let retry = RetryAsked::Elsewhere;
        m.complete(&format!("node-{node}"), held, Completion::Failed { error, retry, prepared: Some(Outcome::Failed) })
    }

    #[test]
    fn run_waits_for_the_node_that_can_execute_it() {
        let mut m = three_nodes();
        let run = m.trigger("a");
        for node in [1, 3] {
            let held = claim_as_node(&mut m, node, worker_info(node)).expect("this node has not refused the run yet");
            assert_eq!(refuse_as_node(&mut m, node, held), CompleteReply::Taken(RunState::Pending));
            assert_eq!(claim_as_node(&mut m, node, worker_info(node)), None, "this node has refused the run");
        }
        // Node 2 was busy until now.
        m.now = at(600);
        let held = claim_as_node(&mut m, 2, worker_info(2)).expect("the run waits for node 2");
        m.complete("node-2", held, Completion::Succeeded { output: None });
        let ended = m.get_run(run);
        assert_eq!((ended.state, ended.attempt, ended.attempts.len()), (RunState::Succeeded, 1, 1));
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }

    #[test]
    fn run_fails_when_every_available_node_has_refused_it() {
        let mut m = three_nodes();
        let run = m.trigger("a");
        for node in [1, 2] {
            let held = claim_as_node(&mut m, node, worker_info(node)).unwrap();
            refuse_as_node(&mut m, node, held);
        }
        m.now = at(120);
        assert_eq!(
            claim_as_node(&mut m, 1, worker_info(1)),
            None,
            "the run still waits for node 3, which has been silent for a minute"
        );
        // A node can claim the run by naming exactly the nodes that refused it.
        let mut info = worker_info(1);
        info.labels.insert(EXCLUDED_NODES_LABEL.to_owned(), "1,2".to_owned());
        let held = claim_as_node(&mut m, 1, info).unwrap();
        assert_eq!(refuse_as_node(&mut m, 1, held), CompleteReply::Taken(RunState::Failed));
        let ended = m.get_run(run);
        assert_eq!((ended.attempt, ended.attempts[0].error.as_str()), (1, "not on node 1"));
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }

    #[test]
    fn cancelled_run_is_not_reassigned() {
        let mut m = three_nodes();
        let run = m.trigger("a");
        let held = claim_as_node(&mut m, 1, worker_info(1)).unwrap();
        let stop = Command::StopRun { namespace: "default".into(), run, within: Millis::from_secs(9) };
        assert_eq!(code(&m.run(stop)), None);
        assert_eq!(refuse_as_node(&mut m, 1, held), CompleteReply::Taken(RunState::Cancelled));
    }

    #[test]
    fn node_without_the_required_label_is_not_eligible() {
        let mut m = three_nodes();
        let labels = Labels::from([("zone".to_owned(), "eu".to_owned())]);
        let in_eu = |node| {
            let mut about = worker_info(node);
            about.labels.extend(labels.clone());
            about
        };
        let exec = ExecTarget { labels: labels.clone(), ..ExecTarget::new(vec!["/bin/true".into()]) };
        m.create("eu", TaskSpec::plain(Vec::new(), Target::Exec(exec)), None);
        let run = m.trigger("eu");
        assert_eq!(claim_as_node(&mut m, 2, worker_info(2)), None, "the run requires the zone label");
        let held = claim_as_node(&mut m, 1, in_eu(1)).unwrap();
        assert_eq!(refuse_as_node(&mut m, 1, held), CompleteReply::Taken(RunState::Failed));
        assert_eq!(m.get_run(run).state, RunState::Failed);

        m.run(Command::HearWorkers { workers: vec![(worker("node-3"), in_eu(3))] });
        let run = m.trigger("eu");
        let held = claim_as_node(&mut m, 1, in_eu(1)).unwrap();
        assert_eq!(refuse_as_node(&mut m, 1, held), CompleteReply::Taken(RunState::Pending));
        assert_eq!(claim_as_node(&mut m, 2, worker_info(2)), None);
        assert_eq!(claim_as_node(&mut m, 3, in_eu(3)).map(|(claimed, _)| claimed), Some(run));
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }

    #[test]
    fn next_attempt_is_open_to_the_node_that_refused() {
        let mut m = three_nodes();
        // No other node was seen in the last minute.
        m.now = at(120);
        let run = m.trigger("a");
        let held = claim_as_node(&mut m, 1, worker_info(1)).unwrap();
        let prepared = Some(Outcome::Retry { after: Millis::from_secs(5), timed_out: false });
        let refused = Completion::Failed { error: "why".into(), retry: RetryAsked::Elsewhere, prepared };
        assert_eq!(m.complete("node-1", held, refused), CompleteReply::Taken(RunState::Retrying));
        m.now = at(125);
        assert!(m.attempt(run, held.1, AttemptAction::Retry));
        assert!(claim_as_node(&mut m, 1, worker_info(1)).is_some(), "the program may be installed by now");
    }

    #[test]
    fn next_attempt_is_open_again_after_all_nodes_refused() {
        let mut m = three_nodes();
        let run = m.trigger("a");
        for node in [1, 2] {
            let held = claim_as_node(&mut m, node, worker_info(node)).unwrap();
            assert_eq!(refuse_as_node(&mut m, node, held), CompleteReply::Taken(RunState::Pending));
        }
        let held = claim_as_node(&mut m, 3, worker_info(3)).unwrap();
        let prepared = Some(Outcome::Retry { after: Millis::from_secs(5), timed_out: false });
        let refused = Completion::Failed { error: "why".into(), retry: RetryAsked::Elsewhere, prepared };
        assert_eq!(m.complete("node-3", held, refused), CompleteReply::Taken(RunState::Retrying));
        m.now = at(65);
        assert!(m.attempt(run, held.1, AttemptAction::Retry));
        assert_eq!(claim_as_node(&mut m, 1, worker_info(1)).map(|(claimed, _)| claimed), Some(run));
    }

    #[test]
    fn broadcast_part_is_not_reassigned() {
        let mut m = three_nodes();
        let target = Target::Exec(ExecTarget::new(vec!["/bin/true".into()]));
        m.create(
            "all",
            TaskSpec { broadcast: Some(Broadcast::default()), ..TaskSpec::plain(Vec::new(), target) },
            None,
        );
        let parent = m.trigger("all");
        let token = m.get_run(parent).token;
        assert!(m.attempt(parent, token, AttemptAction::Parts));
        let part = m.get_run(parent).parts().expect("the run has parts").tasks[0].0;
        let run = m.fire(part, None).unwrap();
        let held = claim_as_node(&mut m, 1, worker_info(1)).unwrap();
        assert_eq!((held.0, refuse_as_node(&mut m, 1, held)), (run, CompleteReply::Taken(RunState::Failed)));
    }

    #[test]
    fn unused_node_exclusion_selectors_are_reused() {
        let mut m = three_nodes();
        for node in [1, 2, 3, 1] {
            let run = m.trigger("a");
            let held = claim_as_node(&mut m, node, worker_info(node)).unwrap();
            refuse_as_node(&mut m, node, held);
            m.run(Command::CancelRun { namespace: "default".into(), run });
        }
        assert_eq!(m.view().queue("default", EXEC_QUEUE).unwrap().unwrap().selectors().len(), 1);
        assert_eq!(m.view().check_integrity().unwrap(), [""; 0]);
    }

    #[test]
    fn unregistered_nodes_are_eligible_while_the_queue_is_new() {
        let target = Target::Exec(ExecTarget::new(vec!["/bin/true".into()]));
        for (secs, is_up, expected) in
            [(1, true, RunState::Pending), (1, false, RunState::Failed), (2, true, RunState::Failed)]
        {
            let mut m = Machine::new();
            m.run(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() });
            m.create("a", TaskSpec::plain(Vec::new(), target.clone()), None);
            m.trigger("a");
            let held = claim_as_node(&mut m, 1, worker_info(1)).expect("the run is queued");
            if !is_up {
                m.run(Command::NodeLost { node: NodeId(2), shards: Vec::new() });
            }
            m.now = at(secs);
            assert_eq!(refuse_as_node(&mut m, 1, held), CompleteReply::Taken(expected), "second {secs}, up: {is_up}");
        }
    }
}
