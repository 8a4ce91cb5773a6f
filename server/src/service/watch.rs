//! Follows the states and the progress of runs for one subscriber.
//!
//! States come from the run events, so a subscriber can resume. Progress is no event: it is read from the running runs
//! at intervals.

use std::collections::BTreeMap;
use std::time::Instant;

use campanile_model::api::{EventId, RunEvent, RunView};
use campanile_model::{Code, Millis, Ratio, RunId, RunState, TaskId, TaskName, limits};
use campanile_store::{RunFilter, RunQuery};

use super::runs::{find_run, summary};
use super::{Consistency, EventQuery, Principal, Service, ServiceResult, StepQuery};

const PROGRESS_INTERVAL: Millis = Millis(250);

/// The runs that a subscriber follows.
pub enum Subject {
    Namespace,
    /// A task, by name or id.
    Task(String),
    /// A run and its steps.
    Run(RunId),
}

pub enum Update {
    State(RunEvent),
    Progress(RunId, Ratio),
}

/// A subscriber's filter and position.
pub struct Watch {
    query: EventQuery,
    pub position: EventId,
    run: Option<RunId>,
    /// The running runs, with the progress that was last reported.
    running: BTreeMap<RunId, Option<Ratio>>,
    progress_read_at: Option<Instant>,
    /// The subject had ended when the watch began, so only past events are left.
    had_ended: bool,
    /// The subject is a run, and its last state was reported.
    pub is_over: bool,
}

impl Watch {
    fn track(&mut self, run: RunId) {
        if self.running.len() < limits::WATCHED_RUNS {
            self.running.entry(run).or_default();
        }
    }
}

impl Service {
    /// Begins a watch after an event, or now. A watch of a run that begins now also returns the run's current state.
    pub async fn start_watch(
        &self,
        by: &Principal,
        namespace: String,
        subject: Subject,
        after: Option<EventId>,
    ) -> ServiceResult<(Watch, Option<RunEvent>)> {
        let task = if let Subject::Task(task) = &subject { Some(task.clone()) } else { None };
        let query = EventQuery { namespace, task, state: None, after };
        // This also checks the caller, the task and the position, and waits until the local state is current.
        let now = self.run_events(by, &query, Millis(0)).await?.next;
        let mut watch = Watch {
            query,
            position: after.unwrap_or(now),
            run: None,
            running: BTreeMap::new(),
            progress_read_at: None,
            had_ended: false,
            is_over: false,
        };
        let mut current = None;
        if let Subject::Run(id) = subject {
            let view = self.view();
            let (run, task) = find_run(&view, &watch.query.namespace, id)?;
            watch.run = Some(id);
            watch.had_ended = run.state.is_finished();
            watch.track(id);
            if after.is_none() {
                watch.position = EventId::last_of(view.index());
                watch.is_over = watch.had_ended;
                let state = run.state;
                let attempt = run.attempt;
                let at = run.finished_at.unwrap_or(view.time());
                let workflow_run = run.step().map(|step| step.run);
                current = Some(RunEvent { id: watch.position, run: id, task, state, attempt, at, workflow_run });
            }
        }
        match self.running_runs(by, &watch.query.namespace, subject).await {
            Ok(runs) => runs.into_iter().for_each(|run| watch.track(run)),
            // The run has no steps, or the namespace has no index of its runs yet.
            Err(error) if matches!(error.0.code, Code::NotAWorkflow | Code::RunNotFound | Code::LevelTooLow) => {}
            Err(error) => return Err(error),
        }
        Ok((watch, current))
    }

    async fn running_runs(&self, by: &Principal, namespace: &str, subject: Subject) -> ServiceResult<Vec<RunId>> {
        let namespace = namespace.to_owned();
        let max = limits::WATCHED_RUNS;
        let local = Consistency::Stale;
        let (runs, _) = match subject {
            Subject::Namespace => {
                let filter = RunFilter { namespace, states: vec![RunState::Running], max, ..RunFilter::default() };
                self.find_runs(by, filter, local).await?
            }
            Subject::Task(name) => {
                let query = RunQuery { state: Some(RunState::Running), max, after: None };
                self.list_runs(by, TaskName { namespace, name }, query, local).await?
            }
            Subject::Run(run) => {
                let (steps, _) =
                    self.list_steps(by, namespace, run, StepQuery { step: None, max, after: None }, local).await?;
                return Ok(steps
                    .iter()
                    .filter(|step| step.finished_at.is_none())
                    .filter_map(|step| step.run)
                    .collect());
            }
        };
        Ok(runs.iter().map(|run| run.id).collect())
    }

    /// Returns the next updates, and advances the watch. It returns within `wait`, possibly with none.
    pub async fn poll_watch(&self, by: &Principal, watch: &mut Watch, wait: Millis) -> ServiceResult<Vec<Update>> {
        let wait = match (watch.had_ended, watch.running.is_empty()) {
            (true, _) => Millis(0),
            (false, true) => wait,
            (false, false) => wait.min(PROGRESS_INTERVAL),
        };
        watch.query.after = Some(watch.position);
        let task = self.task_of(&watch.query)?;
        let mut page = self.run_events(by, &watch.query, wait).await?;
        if self.task_of(&watch.query)? != task {
            // Another task has taken the name meanwhile, and the page may lack its events.
            page.next = page.items.last().map_or(watch.position, |event| event.id);
        }
        watch.position = page.next;
        watch.is_over = watch.had_ended && page.items.is_empty();
        let mut updates = Vec::new();
        for event in page.items {
            if watch.run.is_some_and(|run| event.run != run && event.workflow_run != Some(run)) {
                continue;
            }
            if event.state == RunState::Running {
                watch.track(event.run);
            } else {
                watch.running.remove(&event.run);
            }
            watch.is_over |= watch.run == Some(event.run) && event.state.is_finished();
            updates.push(Update::State(event));
        }
        let now = self.clock.instant();
        if !watch.is_over && watch.progress_read_at.is_none_or(|at| now >= at + PROGRESS_INTERVAL.to_std()) {
            watch.progress_read_at = Some(now);
            self.read_progress(watch, &mut updates)?;
        }
        Ok(updates)
    }

    fn task_of(&self, query: &EventQuery) -> ServiceResult<Option<TaskId>> {
        let Some(name) = query.task.clone() else { return Ok(None) };
        Ok(self.view().find_task(&TaskName { namespace: query.namespace.clone(), name })?.map(|task| task.id))
    }

    /// Adds an update for each running run whose progress has changed.
    fn read_progress(&self, watch: &mut Watch, updates: &mut Vec<Update>) -> ServiceResult<()> {
        let view = self.view();
        for (id, reported) in std::mem::take(&mut watch.running) {
            let Some(run) = view.run(id)?.filter(|run| run.state == RunState::Running) else { continue };
            let progress = progress_of(&summary(&view, run, String::new())?);
            updates.extend(progress.filter(|_| progress != reported).map(|progress| Update::Progress(id, progress)));
            watch.running.insert(id, progress);
        }
        Ok(())
    }
}

/// Returns what the run's worker reported, or the share of the run's steps or parts that have ended.
fn progress_of(run: &RunView) -> Option<Ratio> {
    let steps =
        run.steps.as_ref().map(|steps| (steps.total.saturating_sub(steps.running + steps.waiting), steps.total));
    let parts = run.parts.as_ref().map(|parts| (parts.succeeded + parts.failed, parts.total));
    let share = |(ended, total): (u32, u32)| ended.saturating_mul(Ratio::ONE.0).checked_div(total).map(Ratio);
    run.progress.or_else(|| steps.or(parts).and_then(share))
}
