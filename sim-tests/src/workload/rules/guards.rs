//! Input that must be refused. Postconditions say that a refusal has a cause; these say that a cause has a refusal.
//!
//! The leader's commands may come between the choice of an input and its entry, so each input is invalid for a reason
//! that they cannot remove.

use campanile_model::api::ClaimRequest;
use campanile_model::{
    Code, Command, Millis, PauseTask, PutMode, Reply, RetrySteps, Run, RunId, RunSource, Step, Target, TaskName,
    TaskSpec, Workflow, WorkflowAction, limits,
};

use super::definitions::{QUEUES, put};
use super::runs::{act, plain_retry, start};
use super::{Generator, Known, NAMESPACES};
use crate::history::Event;
use crate::workload::in_process;

const NAMESPACE: &str = NAMESPACES[0];

/// A command, what is wrong with it, and the codes that say so. Without codes, any refusal is right.
struct Invalid {
    what: &'static str,
    command: Command,
    codes: &'static [Code],
}

const INVALID_COMMANDS: &[fn(&mut Generator) -> Option<Invalid>] = &[
    Generator::run_of_another_namespace,
    Generator::change_of_a_finished_run,
    Generator::wrong_version,
    Generator::unknown_step,
    Generator::steps_of_a_plain_run,
    Generator::cycle_of_calls,
];

type Spoil = fn(&mut ClaimRequest);

const INVALID_CLAIMS: &[(&str, Spoil)] = &[
    ("a claim of no run", |claim| claim.max = 0),
    ("a claim of too many runs", |claim| claim.max = limits::CLAIM_RUNS + 1),
    ("a claim from no queue", |claim| claim.queues.clear()),
    ("a claim from an internal queue", |claim| claim.queues = vec!["@exec".into()]),
    ("a claim without a worker", |claim| claim.worker.clear()),
    ("a claim without a lease", |claim| claim.lease = Millis(0)),
    ("a claim with a lease of a year", |claim| claim.lease = Millis::from_days(365)),
    ("a claim that waits for a day", |claim| claim.wait = Millis::from_days(1)),
    ("a claim with a long id", |claim| claim.claim_id = Some("x".repeat(5000))),
];

impl Generator {
    /// Sends one invalid input, and records whether it was refused as it should be.
    pub(super) async fn try_guard(&mut self) -> anyhow::Result<()> {
        if let Some((what, spoil)) = self.maybe(25, INVALID_CLAIMS) {
            let mut claim = ClaimRequest::new("spoiled", vec![QUEUES[0].to_owned()]);
            spoil(&mut claim);
            let Some(client) = in_process::client(NAMESPACE) else { return Ok(()) };
            let answer = client.claim(&claim).await;
            let is_refused = answer.as_ref().is_err_and(|error| error.problem().is_some_and(|it| it.status == 400));
            self.record_guard(what, is_refused, &answer);
        } else if let Some(Invalid { what, command, codes }) = self.pick(INVALID_COMMANDS)(self) {
            let reply = self.propose(command).await?;
            let is_refused =
                matches!(&reply, Reply::Rejected(rejection) if codes.is_empty() || codes.contains(&rejection.code));
            self.record_guard(what, is_refused, &reply);
        }
        Ok(())
    }

    fn record_guard(&self, what: &str, is_refused: bool, answer: &impl std::fmt::Debug) {
        let wrong_answer = (!is_refused).then(|| format!("{answer:?}"));
        self.recorder.record(Event::Guard { input: what.to_owned(), wrong_answer });
    }

    /// Picks a stored run of the namespace that is never deleted.
    fn own_run(&mut self, fits: impl Fn(&Run) -> bool) -> Option<RunId> {
        self.stored_run(fits).filter(|known| known.namespace == NAMESPACE).map(|Known { run, .. }| run.id)
    }

    fn run_of_another_namespace(&mut self) -> Option<Invalid> {
        let run = self.own_run(|_| true)?;
        let namespace = campanile_model::DEFAULT_NAMESPACE;
        let command = self.pick(&[
            Command::CancelRun { namespace: namespace.into(), run },
            Command::RetryNow { namespace: namespace.into(), run },
            Command::PrioritizeRun { namespace: namespace.into(), run, priority: 1 },
            Command::MoveRun { namespace: namespace.into(), run },
            Command::StartRun(Box::new(start(namespace, RunSource::Again(run)))),
            act(namespace, run, WorkflowAction::ForceCancel),
            act(namespace, run, WorkflowAction::Retry(plain_retry())),
        ]);
        Some(Invalid { what: "a run of another namespace", command, codes: &[Code::RunNotFound] })
    }

    fn change_of_a_finished_run(&mut self) -> Option<Invalid> {
        let run = self.own_run(|run| run.state == campanile_model::RunState::Succeeded)?;
        let command = self.pick(&[
            Command::CancelRun { namespace: NAMESPACE.into(), run },
            Command::RetryNow { namespace: NAMESPACE.into(), run },
            Command::PrioritizeRun { namespace: NAMESPACE.into(), run, priority: 1 },
        ]);
        Some(Invalid { what: "a change of a finished run", command, codes: &[Code::RunFinished, Code::RunNotFound] })
    }

    fn wrong_version(&mut self) -> Option<Invalid> {
        let task = TaskName { namespace: NAMESPACE.into(), ..self.task_name() };
        let command = Command::PauseTask(PauseTask { task, if_version: Some(u32::MAX), author: None });
        Some(Invalid {
            what: "a version that the task lacks",
            command,
            codes: &[Code::VersionMismatch, Code::TaskNotFound],
        })
    }

    fn unknown_step(&mut self) -> Option<Invalid> {
        let run = self.own_run(Run::is_workflow)?;
        let step = "unknown".to_owned();
        let action = self.pick(&[
            WorkflowAction::Signal { step: step.clone(), output: None },
            WorkflowAction::Reject { step: step.clone(), reason: "no".into() },
            WorkflowAction::Retry(RetrySteps { from: vec![step], ..plain_retry() }),
        ]);
        // The run may be refused before its step is looked at.
        let codes = &[];
        Some(Invalid { what: "a step that the workflow lacks", command: act(NAMESPACE, run, action), codes })
    }

    fn steps_of_a_plain_run(&mut self) -> Option<Invalid> {
        let run = self.own_run(|run| run.work.is_none() && !run.is_workflow())?;
        let action = self.pick(&[WorkflowAction::Pause, WorkflowAction::Signal { step: "s0".into(), output: None }]);
        let codes = &[Code::NotAWorkflow, Code::RunNotFound, Code::RunFinished];
        Some(Invalid { what: "a step of a run without steps", command: act(NAMESPACE, run, action), codes })
    }

    /// Makes a workflow call itself.
    fn cycle_of_calls(&mut self) -> Option<Invalid> {
        let task = TaskName { namespace: NAMESPACE.into(), name: "cycle".into() };
        let mut workflow = Workflow::default();
        workflow.steps.push(("again".into(), Step::task(&task.name)));
        let spec = TaskSpec::plain(Vec::new(), Target::Workflow(Box::new(workflow)));
        Some(Invalid {
            what: "a cycle of calls",
            command: put(task, spec, PutMode::Upsert),
            codes: &[Code::InvalidField],
        })
    }
}
