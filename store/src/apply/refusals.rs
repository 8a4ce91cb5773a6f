//! Runs that a node has and cannot do, because a program, a user or a right is missing there. They wait for a node that has not said
//! so, however busy that is, and have failed when none has been heard in the last minute.

use std::collections::BTreeSet;

use campanile_model::{NodeId, OTHER_THAN, Route, Run, WorkerState, node_worker, refused_by, suits};
use campanile_seam::sometimes;

use super::context::Apply;
use super::parts::INTRODUCED_WITHIN;
use crate::error::StoreResult;
use crate::keys::{self, Beside};
use crate::tables;

impl Apply<'_> {
    /// Gives a run that its node has refused to the others that are there and have not, if there are any. Else it is the caller's to
    /// end, and its next attempt is for all of them again.
    pub fn pass_on(&mut self, mut run: Run) -> StoreResult<Option<Run>> {
        let node = run.node();
        let Some(route) = run.work.as_mut().map(|work| &mut work.route) else { return Ok(Some(run)) };
        let mut refused = refused_by(&route.labels);
        refused.extend(node);
        route.labels.remove(OTHER_THAN);
        let is_cancelled = run.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some());
        if is_cancelled {
            return Ok(Some(run));
        }
        if !self.is_for_others(route, &refused)? {
            sometimes!(RefusedByAll, route.worker.is_none());
            return Ok(Some(run));
        }
        sometimes!(RunPassedOn);
        let refused: Vec<String> = refused.iter().map(NodeId::to_string).collect();
        route.labels.insert(OTHER_THAN.to_owned(), refused.join(","));
        self.give_back(run)?;
        Ok(None)
    }

    /// Whether a node does what waits there, and is none of these.
    fn is_for_others(&self, route: &Route, refused: &BTreeSet<NodeId>) -> StoreResult<bool> {
        if route.worker.is_some() {
            return Ok(false);
        }
        // They may have yet to say what they do.
        let is_new = self.queue_began(route).is_some_and(|at| at.saturating_add(INTRODUCED_WITHIN) > self.time);
        for node in self.cached.nodes.values().filter(|node| !refused.contains(&node.id)) {
            let key = keys::beside_named(self.partition, Beside::Worker, &route.namespace, &node_worker(node.id));
            let does_it = |row: WorkerState| {
                let about = &row.about;
                row.is_there(self.time) && about.queues.contains(&route.queue) && suits(&route.labels, &about.labels)
            };
            if (is_new && node.up) || tables::worker(&self.read(), &key)?.is_some_and(does_it) {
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

    use super::super::testing::*;

    /// Three nodes that run commands, a minute after the first task for them was made.
    fn three_nodes() -> Machine {
        let mut m = Machine::new();
        for node in [2, 3] {
            m.run(Command::NodeUp { node: NodeId(node), incarnation: 1, shards: Vec::new() });
        }
        m.create("a", TaskSpec::new(Vec::new(), Target::Exec(ExecTarget::new(vec!["/bin/true".into()]))), None);
        m.now = at(60);
        let workers = [1, 2, 3].map(|node| (worker(&format!("node-{node}")), about(node)));
        m.run(Command::HearWorkers { workers: workers.into() });
        m
    }

    fn about(node: u64) -> AboutWorker {
        AboutWorker { labels: node_labels(NodeId(node)), queues: vec![EXEC_QUEUE.into()], ..AboutWorker::default() }
    }

    fn claims(m: &mut Machine, node: u64, about: AboutWorker) -> Option<(RunId, Token)> {
        let queues = vec![EXEC_QUEUE.to_owned(), own_queue(EXEC_QUEUE, &format!("node-{node}"))];
        let claimed = m.claim(Claim { queues, about, ..claim_of(&format!("node-{node}"), None, 9) });
        assert!(claimed.len() <= 1);
        claimed.first().map(|claimed| (claimed.run, claimed.token))
    }

    fn refuses(m: &mut Machine, node: u64, held: (RunId, Token)) -> Completing {
        let (error, retry) = (format!("not on node {node}"), RetryAsked::Elsewhere);
        m.complete(&format!("node-{node}"), held, Completion::Failed { error, retry, prepared: Some(Outcome::Failed) })
    }

    #[test]
    fn a_run_waits_for_the_node_that_can_do_it() {
        let mut m = three_nodes();
        let run = m.trigger("a");
        for node in [1, 3] {
            let held = claims(&mut m, node, about(node)).expect("it has not been asked");
            assert_eq!(refuses(&mut m, node, held), Completing::Taken(RunState::Pending));
            assert_eq!(claims(&mut m, node, about(node)), None, "it has said so");
        }
        // It was busy until now.
        m.now = at(600);
        let held = claims(&mut m, 2, about(2)).expect("it waits for this node");
        m.complete("node-2", held, Completion::Succeeded { output: None });
        let ended = m.get_run(run);
        assert_eq!((ended.state, ended.attempt, ended.attempts.len()), (RunState::Succeeded, 1, 1));
        assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
    }

    #[test]
    fn a_run_that_every_node_has_refused_has_failed() {
        let mut m = three_nodes();
        let run = m.trigger("a");
        for node in [1, 2] {
            let held = claims(&mut m, node, about(node)).unwrap();
            refuses(&mut m, node, held);
        }
        m.now = at(120);
        assert_eq!(claims(&mut m, 1, about(1)), None, "node 3 was silent for a minute, but the run does not know");
        // Who asks for what has been refused by just these gets it.
        let mut asks = about(1);
        asks.labels.insert(OTHER_THAN.to_owned(), "1,2".to_owned());
        let held = claims(&mut m, 1, asks).unwrap();
        assert_eq!(refuses(&mut m, 1, held), Completing::Taken(RunState::Failed));
        let ended = m.get_run(run);
        assert_eq!((ended.attempt, ended.attempts[0].error.as_str()), (1, "not on node 1"));
        assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
    }

    #[test]
    fn a_cancelled_run_is_passed_to_nobody() {
        let mut m = three_nodes();
        let run = m.trigger("a");
        let held = claims(&mut m, 1, about(1)).unwrap();
        let stop = Command::StopRun { namespace: "default".into(), run, within: Millis::from_secs(9) };
        assert_eq!(code(&m.run(stop)), None);
        assert_eq!(refuses(&mut m, 1, held), Completing::Taken(RunState::Cancelled));
    }

    #[test]
    fn a_node_that_lacks_a_label_is_no_other_one() {
        let mut m = three_nodes();
        let labels = Labels::from([("zone".to_owned(), "eu".to_owned())]);
        let in_eu = |node| {
            let mut about = about(node);
            about.labels.extend(labels.clone());
            about
        };
        let exec = ExecTarget { labels: labels.clone(), ..ExecTarget::new(vec!["/bin/true".into()]) };
        m.create("eu", TaskSpec::new(Vec::new(), Target::Exec(exec)), None);
        let run = m.trigger("eu");
        assert_eq!(claims(&mut m, 2, about(2)), None, "it is for nodes in that zone");
        let held = claims(&mut m, 1, in_eu(1)).unwrap();
        assert_eq!(refuses(&mut m, 1, held), Completing::Taken(RunState::Failed));
        assert_eq!(m.get_run(run).state, RunState::Failed);

        m.run(Command::HearWorkers { workers: vec![(worker("node-3"), in_eu(3))] });
        let run = m.trigger("eu");
        let held = claims(&mut m, 1, in_eu(1)).unwrap();
        assert_eq!(refuses(&mut m, 1, held), Completing::Taken(RunState::Pending));
        assert_eq!(claims(&mut m, 2, about(2)), None);
        assert_eq!(claims(&mut m, 3, in_eu(3)).map(|(claimed, _)| claimed), Some(run));
        assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
    }

    #[test]
    fn the_next_attempt_is_for_all_nodes_again() {
        let mut m = three_nodes();
        // Nobody else was heard in the last minute.
        m.now = at(120);
        let run = m.trigger("a");
        let held = claims(&mut m, 1, about(1)).unwrap();
        let prepared = Some(Outcome::Retry { after: Millis::from_secs(5), timed_out: false });
        let refused = Completion::Failed { error: "why".into(), retry: RetryAsked::Elsewhere, prepared };
        assert_eq!(m.complete("node-1", held, refused), Completing::Taken(RunState::Retrying));
        m.now = at(125);
        assert!(m.attempt(run, held.1, AttemptAction::Retry));
        assert!(claims(&mut m, 1, about(1)).is_some(), "the program may be there by now");
    }

    #[test]
    fn the_next_attempt_is_for_all_nodes_though_each_has_refused_this_one() {
        let mut m = three_nodes();
        let run = m.trigger("a");
        for node in [1, 2] {
            let held = claims(&mut m, node, about(node)).unwrap();
            assert_eq!(refuses(&mut m, node, held), Completing::Taken(RunState::Pending));
        }
        let held = claims(&mut m, 3, about(3)).unwrap();
        let prepared = Some(Outcome::Retry { after: Millis::from_secs(5), timed_out: false });
        let refused = Completion::Failed { error: "why".into(), retry: RetryAsked::Elsewhere, prepared };
        assert_eq!(m.complete("node-3", held, refused), Completing::Taken(RunState::Retrying));
        m.now = at(65);
        assert!(m.attempt(run, held.1, AttemptAction::Retry));
        assert_eq!(claims(&mut m, 1, about(1)).map(|(claimed, _)| claimed), Some(run));
    }

    #[test]
    fn what_is_for_one_node_alone_is_passed_to_nobody() {
        let mut m = three_nodes();
        let target = Target::Exec(ExecTarget::new(vec!["/bin/true".into()]));
        m.create("all", TaskSpec { broadcast: Some(Broadcast::default()), ..TaskSpec::new(Vec::new(), target) }, None);
        let whole = m.trigger("all");
        let token = m.get_run(whole).token;
        assert!(m.attempt(whole, token, AttemptAction::Parts));
        let part = m.get_run(whole).parts().expect("it has parts").tasks[0].0;
        let run = m.fire(part, None).unwrap();
        let held = claims(&mut m, 1, about(1)).unwrap();
        assert_eq!((held.0, refuses(&mut m, 1, held)), (run, Completing::Taken(RunState::Failed)));
    }

    #[test]
    fn sets_of_nodes_make_room_for_each_other() {
        let mut m = three_nodes();
        for node in [1, 2, 3, 1] {
            let run = m.trigger("a");
            let held = claims(&mut m, node, about(node)).unwrap();
            refuses(&mut m, node, held);
            m.run(Command::CancelRun { namespace: "default".into(), run });
        }
        assert_eq!(m.view().queue("default", EXEC_QUEUE).unwrap().unwrap().wanted().len(), 1);
        assert_eq!(m.view().contradictions().unwrap(), [""; 0]);
    }

    #[test]
    fn in_a_new_queue_nodes_have_yet_to_say_that_they_do_what_is_there() {
        let target = Target::Exec(ExecTarget::new(vec!["/bin/true".into()]));
        for (secs, is_up, becomes) in
            [(1, true, RunState::Pending), (1, false, RunState::Failed), (2, true, RunState::Failed)]
        {
            let mut m = Machine::new();
            m.run(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: Vec::new() });
            m.create("a", TaskSpec::new(Vec::new(), target.clone()), None);
            m.trigger("a");
            let held = claims(&mut m, 1, about(1)).expect("it waits");
            if !is_up {
                m.run(Command::NodeLost { node: NodeId(2), shards: Vec::new() });
            }
            m.now = at(secs);
            assert_eq!(refuses(&mut m, 1, held), Completing::Taken(becomes), "second {secs}, up: {is_up}");
        }
    }
}
