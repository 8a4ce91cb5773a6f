//! One trial: resets the user's data, starts the command, submits the jobs, waits for all runs to end, and checks.

mod retries;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Instant;

use campanile_bench::cluster::{ProcessCluster, describe_exit};
use campanile_client::{RunFilter, SubmitOptions};
use campanile_definitions::{Definitions, now};
use campanile_model::api::RunView;
use campanile_model::{AttemptRecord, AttemptResult, Millis, RunId, RunState, Target};
use tokio::time::{sleep, timeout};

use super::faults::{Fault, Kind, Moment, Planned, Seen, step_place};
use super::programs::Program;
use super::proxy::{Proxy, Victim, Victims};
use super::state::Armed;
use super::{CLUSTER_TIMEOUT, Chaos, Inputs, POLL_INTERVAL, api, webhooks, workers};
use crate::commands::apply::apply_definitions;
use crate::commands::dev::to_failure;
use crate::commands::failure::Failure;
use crate::commands::output::{excerpt, json_name};

/// A trial does not wait for a job that is delayed for longer.
const LONGEST_DELAY: Millis = Millis::from_secs(5);
/// The end of a run may start another, so a trial ends only after this many polls without a live run.
const IDLE_POLLS: u32 = 3;
/// The most runs that a message describes.
const DESCRIBED_RUNS: usize = 3;
const LIVE: [RunState; 3] = [RunState::Pending, RunState::Running, RunState::Retrying];
const FAILED: [RunState; 2] = [RunState::Failed, RunState::TimedOut];

#[derive(Default)]
pub struct Outcome {
    pub seconds: f64,
    pub seen: Seen,
    /// Why the trial failed: its check did, its jobs did not end, or the command exited.
    pub problem: Option<String>,
    /// The faults that never took place, and what is known of the cause.
    pub absent: Vec<Fault>,
    pub spare_problem: Option<String>,
    /// Describes the runs that the faults hit.
    pub hit: Vec<String>,
    /// Describes the runs that failed, by their places, unless a fault left them no other way.
    pub failed: BTreeMap<String, Vec<String>>,
    /// The places of the runs whose last attempt a fault took.
    pub exhausted: Vec<String>,
    /// The trial has ended unchecked, because its run could not be retried.
    pub is_unretried: bool,
}

pub struct Trial<'t> {
    options: &'t Chaos,
    inputs: &'t Inputs,
    proxy: Arc<Proxy>,
    victims: Option<Victims>,
    /// See [`Planned::retries`].
    retries: bool,
    /// The line of each job's run.
    lines: RefCell<BTreeMap<RunId, usize>>,
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        self.proxy.close();
    }
}

fn address_of(program: &Program) -> String {
    program.endpoint.trim_start_matches("http://").to_owned()
}

impl<'t> Trial<'t> {
    pub fn new(
        options: &'t Chaos,
        inputs: &'t Inputs,
        number: usize,
        planned: &Planned,
        cluster: &ProcessCluster,
    ) -> Result<Self, Failure> {
        let arm = |(fault, delay): (Fault, _)| {
            let attempt = planned.succeeds_at.get(&fault.place).copied().unwrap_or_default();
            Armed { fault, delay, attempt, chosen: Vec::new(), hit: Vec::new() }
        };
        let faults = planned.faults.iter().cloned().map(arm).collect();
        let client = cluster.client().map_err(to_failure)?;
        let (proxy, victims) =
            Proxy::new(options.guard.clone(), &client, format!("trial-{number}"), cluster.endpoints(), faults);
        Ok(Self {
            options,
            inputs,
            proxy,
            victims: Some(victims),
            retries: planned.retries(),
            lines: RefCell::default(),
        })
    }

    /// An error means that no trial can be run.
    pub async fn run(mut self, cluster: &mut ProcessCluster) -> Result<Outcome, Failure> {
        let start = Instant::now();
        let victims = self.victims.take().expect("a trial runs once");
        let proxy = self.proxy.clone();
        cluster.wait_all_ready(CLUSTER_TIMEOUT).await.map_err(to_failure)?;
        proxy.client.create_namespace(&proxy.namespace).await?;
        let result = self.play(cluster, victims).await;
        if let Some(refusal) = proxy.state().refusal.take() {
            return Err(Failure::usage(format!("a request of your programs was refused: {refusal}")));
        }
        let outcome = result?;
        proxy.client.delete_namespace(&proxy.namespace, true).await?;
        Ok(Outcome { seconds: start.elapsed().as_secs_f64(), ..outcome })
    }

    async fn play(&self, cluster: &mut ProcessCluster, victims: Victims) -> Result<Outcome, Failure> {
        let Self { options, proxy, .. } = self;
        // What the reset starts, such as a database, lasts until the end of the trial.
        let _reset = match &options.reset {
            Some(script) => Some(self.run_script("--reset", script).await?),
            None => None,
        };
        if !options.apply.is_empty() {
            let all = Definitions::parse(&self.inputs.files);
            let all = proxy.guard.definitions(all, &proxy.namespace, &mut |name, spec| proxy.admit(name, spec))?;
            apply_definitions(&proxy.client, all).await?;
        }
        let foreign = webhooks::listening(proxy).await;
        proxy.state().webhooks.foreign = foreign;
        let mut command = self.start(&options.command)?;
        self.wait_until_ready(&mut command, false).await?;
        let is_worker = proxy.state().workers.connected.contains(&address_of(&command));
        let has_stale = proxy.state().faults.iter().any(|armed| armed.fault.kind == Kind::Stale);
        let spare = if is_worker && has_stale { Some(self.start_spare().await) } else { None };
        proxy.state().has_begun = true;

        let command = RefCell::new(command);
        let outcome = tokio::select! {
            outcome = self.work_and_check(&command) => outcome?,
            Err(failure) = self.kill_victims(victims, &command, cluster) => return Err(failure),
        };
        let spare_problem = spare
            .and_then(Result::err)
            .map(|it| format!("unless --faults leaves out stale, a second copy must run: {}", it.detail()));
        Ok(Outcome { spare_problem, ..outcome })
    }

    async fn work_and_check(&self, command: &RefCell<Program>) -> Result<Outcome, Failure> {
        self.submit_jobs().await?;
        let mut problem = self.finish_jobs(command).await?;
        // No check can judge work in doubt, so the retry comes first.
        let retries_first = self.proxy.state().faults.iter().any(|armed| armed.fault.moment == Moment::Last);
        if problem.is_none() && retries_first {
            if !self.retry_runs().await? {
                return Ok(Outcome { is_unretried: true, ..self.read_runs().await? });
            }
            problem = self.finish_jobs(command).await?;
        }
        if problem.is_none() {
            problem = self.check().await;
        }
        // What the retry of a failure reaches is not known to be reached by the failure.
        let outcome = self.read_runs().await?;
        if problem.is_none() && self.retries && !retries_first && self.retry_runs().await? {
            problem = match self.finish_jobs(command).await? {
                None => self.check().await,
                Some(_) if !self.proxy.client.list_approvals(None, None).await?.items.is_empty() => None,
                unfinished => unfinished,
            };
            problem = problem.map(|problem| format!("after a retry of the failed run, {problem}"));
        }
        Ok(Outcome { problem, ..outcome })
    }

    /// Returns why the jobs did not end.
    async fn finish_jobs(&self, command: &RefCell<Program>) -> Result<Option<String>, Failure> {
        match timeout(self.options.timeout.to_std(), self.wait_for_runs(command)).await {
            Ok(result) => result,
            Err(_) => Ok(Some(self.describe_live_runs().await? + &command.borrow().tail())),
        }
    }

    async fn check(&self) -> Option<String> {
        self.run_script("--check", &self.options.check).await.err().map(|it| it.detail().to_owned())
    }

    fn start(&self, argv: &[String]) -> Result<Program, Failure> {
        let address = self.proxy.listen(api::handle).map_err(to_failure)?;
        let started = Program::start(argv, &self.options.env, format!("http://{address}"));
        started.map_err(|error| Failure::failed(format!("cannot start {}: {error}", argv[0])))
    }

    async fn start_spare(&self) -> Result<Program, Failure> {
        let mut spare = self.start(&self.options.command)?;
        self.wait_until_ready(&mut spare, true).await?;
        self.proxy.state().workers.spare = Some(address_of(&spare));
        Ok(spare)
    }

    async fn run_script(&self, flag: &str, script: &str) -> Result<Program, Failure> {
        let mut program = self.start(&["/bin/sh", "-c", script].map(str::to_owned))?;
        let limit = self.options.timeout;
        let start = Instant::now();
        let problem = loop {
            match program.status() {
                Some(status) if status.success() => return Ok(program),
                Some(status) => break format!("{flag} failed with {}", describe_exit(status)),
                None if start.elapsed() > limit.to_std() => {
                    break format!("{flag} did not end within {limit} (--timeout)");
                }
                None => sleep(POLL_INTERVAL / 4).await,
            }
        };
        Err(Failure::failed(problem + &program.tail()))
    }

    /// Waits until the jobs' tasks exist, and the command claims or takes webhooks.
    async fn wait_until_ready(&self, command: &mut Program, must_claim: bool) -> Result<(), Failure> {
        let limit = self.options.start_timeout;
        let start = Instant::now();
        loop {
            if let Some(problem) = exit_of(command) {
                return Err(Failure::failed(problem));
            }
            let Some(missing) = self.missing(command, must_claim).await else { return Ok(()) };
            if start.elapsed() > limit.to_std() || self.proxy.state().refusal.is_some() {
                return Err(Failure::failed(format!("after {limit} (--start-timeout), {missing}{}", command.tail())));
            }
            sleep(POLL_INTERVAL / 2).await;
        }
    }

    async fn missing(&self, command: &Program, must_claim: bool) -> Option<String> {
        let receivers: Vec<String> = self.proxy.state().webhooks.receivers.values().cloned().collect();
        let listens = !webhooks::listening(&self.proxy).await.is_empty();
        if !self.proxy.state().workers.connected.contains(&address_of(command)) {
            if must_claim || receivers.is_empty() || self.needs_worker() {
                let advice = "it must take its endpoint from CAMPANILE_ENDPOINT, and may have reached another cluster";
                return Some(format!("your command has not connected to the scratch cluster as a worker: {advice}"));
            } else if !listens {
                return Some(format!("nothing takes the webhooks at {}", receivers.join(" or ")));
            }
        }
        for (task, line) in BTreeMap::from_iter(self.inputs.jobs.iter().rev().map(|job| (&job.task, job.line))) {
            if self.proxy.client.get_task(task).await.is_err() {
                let file = &self.options.jobs;
                return Some(format!("{file}:{line}: no --apply, --reset or command has defined the task {task:?}"));
            }
        }
        None
    }

    /// Returns whether a job leads to a queue.
    fn needs_worker(&self) -> bool {
        let mut tasks = self.proxy.state().tasks.clone();
        let mut pending: Vec<String> = self.inputs.jobs.iter().map(|job| job.task.clone()).collect();
        while let Some(name) = pending.pop() {
            let Some(spec) = tasks.remove(&name) else { continue };
            if spec.targets().any(|target| matches!(target, Target::Queue(_))) {
                return true;
            }
            pending.extend(spec.references().iter().filter_map(|it| it.task()).map(str::to_owned));
        }
        false
    }

    async fn submit_jobs(&self) -> Result<(), Failure> {
        for job in &self.inputs.jobs {
            let result = self.proxy.client.submit_job(&job.task, &job.request, &SubmitOptions::default()).await;
            let accepted = result.map_err(|it| Failure::from(it).at(&format!("{}:{}", self.options.jobs, job.line)))?;
            self.lines.borrow_mut().insert(accepted.run, job.line);
        }
        Ok(())
    }

    async fn kill_victims(
        &self,
        mut victims: Victims,
        command: &RefCell<Program>,
        cluster: &mut ProcessCluster,
    ) -> Result<Infallible, Failure> {
        while let Some((victim, done)) = victims.recv().await {
            match victim {
                Victim::Command => {
                    command.borrow_mut().kill();
                    let dead = command.replace(self.start(&self.options.command)?);
                    workers::abandon(&self.proxy, &address_of(&dead)).await.map_err(to_failure)?;
                }
                Victim::Leader => {
                    let leader = cluster.leader(CLUSTER_TIMEOUT).await.map_err(to_failure)?;
                    cluster.kill9(leader).and_then(|()| cluster.spawn(leader)).map_err(to_failure)?;
                }
            }
            // The request that asked may be gone.
            let _ = done.send(());
        }
        std::future::pending().await
    }

    /// Waits until no run is live. Returns the problem if the command exits.
    async fn wait_for_runs(&self, command: &RefCell<Program>) -> Result<Option<String>, Failure> {
        let mut idle_polls = 0;
        while idle_polls < IDLE_POLLS && self.proxy.state().refusal.is_none() {
            sleep(POLL_INTERVAL).await;
            if let Some(problem) = exit_of(&mut command.borrow_mut()) {
                return Ok(Some(problem));
            }
            self.end_waits().await?;
            let is_late = |run: &RunView| run.delayed && run.due_at.since(now()) > LONGEST_DELAY;
            let (late, live): (Vec<RunView>, Vec<RunView>) = self.runs(&LIVE).await?.into_iter().partition(is_late);
            let mut state = self.proxy.state();
            state.seen.delayed.clear();
            for task in late.into_iter().filter_map(|run| run.task) {
                state.seen.gaps.insert(format!("the jobs of {task} that are delayed for over {LONGEST_DELAY}"));
                *state.seen.delayed.entry(task).or_default() += 1;
            }
            let is_idle = live.is_empty() && state.workers.is_idle() && state.webhooks.is_idle();
            idle_polls = if is_idle { idle_polls + 1 } else { 0 };
        }
        Ok(None)
    }

    /// Ends the back-offs that faults have caused, and sends the signals of `--signal`.
    async fn end_waits(&self) -> Result<(), Failure> {
        let client = &self.proxy.client;
        let runs = std::mem::take(&mut self.proxy.state().to_hurry);
        for run in runs {
            match client.get_run(run).await.map(|run| run.state) {
                Ok(RunState::Retrying) if client.retry_run_now(run).await.is_ok() => {}
                Ok(state) if state.is_finished() => {}
                _ => _ = self.proxy.state().to_hurry.insert(run),
            }
        }
        let signals = &self.proxy.guard.signal;
        let waiting = if signals.is_empty() { Vec::new() } else { client.list_approvals(None, None).await?.items };
        for step in waiting {
            if let Some((_, output)) =
                signals.iter().find(|(place, _)| *place == step_place(&step.task, &step.step, false))
            {
                // A step that still waits gets its signal at the next poll.
                let _ = client.signal_step(step.run, &step.step, output.clone()).await;
            }
        }
        Ok(())
    }

    async fn runs(&self, states: &[RunState]) -> Result<Vec<RunView>, Failure> {
        let mut filter = RunFilter::default();
        let mut runs = Vec::new();
        filter.states = states.to_vec();
        loop {
            let page = self.proxy.client.find_runs(&filter).await?;
            runs.extend(page.items);
            let Some(token) = page.next_page_token else { return Ok(runs) };
            filter.page_token = Some(token);
        }
    }

    async fn describe_live_runs(&self) -> Result<String, Failure> {
        let client = &self.proxy.client;
        let mut text = format!("the jobs did not end within {} (--timeout)", self.options.timeout);
        for run in self.runs(&LIVE).await?.iter().filter(|run| !run.delayed).take(DESCRIBED_RUNS) {
            text += &format!("\n{}\n  {}", self.describe(run.id).await, client.why(run.id).await?.detail);
        }
        if let Some(step) = client.list_approvals(None, None).await?.items.first() {
            text += &format!("\nTo answer a step, add --signal {}[=JSON]", step_place(&step.task, &step.step, false));
        }
        Ok(text)
    }

    /// Returns a run, followed by the workflow runs that it works for. Retention may have removed them.
    async fn with_parents(&self, run: RunId) -> Vec<RunView> {
        let mut runs = Vec::new();
        let mut next = Some(run);
        while let Some(run) = next.take() {
            let Ok(view) = self.proxy.client.get_run(run).await else { break };
            next = view
                .part
                .map(|part| part.of)
                .or(view.workflow.as_ref().map(|step| step.run))
                .or(view.called_by.as_ref().map(|step| step.run));
            runs.push(view);
        }
        runs
    }

    /// Names a run, its job and its attempts.
    async fn describe(&self, run: RunId) -> String {
        let runs = self.with_parents(run).await;
        let (Some(view), Some(top)) = (runs.first(), runs.last()) else { return format!("run {run}") };
        let place = view.workflow.as_ref().map(|it| step_place(&it.task, &it.step, it.undo)).or(view.task.clone());
        let line = self.lines.borrow().get(&top.id).map(|line| format!("the job at {}:{line}", self.options.jobs));
        let mut text = format!(
            "{} for {}, occurrence {}, payload {}",
            place.unwrap_or_default(),
            line.as_deref().unwrap_or("a job that other work started"),
            view.work_id.unwrap_or(view.occurrence_id),
            excerpt(view.payload.as_ref().or(top.payload.as_ref()).map_or("null", |payload| payload.as_str())),
        );
        for attempt in &view.attempts {
            let end = if attempt.error.is_empty() { json_name(attempt.result) } else { attempt.error.clone() };
            text += &format!("\n  attempt {}: {end}", attempt.number);
        }
        text
    }

    /// Reads what became of the runs that were hit, and of those that failed.
    async fn read_runs(&self) -> Result<Outcome, Failure> {
        let mut outcome = Outcome::default();
        let faults: Vec<_> = self.proxy.state().faults.iter().map(|it| (it.fault.clone(), it.hit.clone())).collect();
        let mut refused = Vec::new();
        let mut parents = Vec::new();
        for (fault, hit) in faults {
            refused.extend(hit.iter().copied().filter(|_| fault.kind == Kind::Fail || fault.moment == Moment::Last));
            if let Some(run) = hit.first().filter(|_| fault.kind == Kind::Lost)
                && !self.may_be_retried(*run).await
            {
                self.proxy.state().seen.without_retry.insert(fault.place.clone());
            }
            let all = self.proxy.state().runs.values().filter(|place| **place == fault.place).count();
            if fault.max_runs() > 1 && all > fault.max_runs() {
                self.proxy.state().seen.gaps.insert(format!("{fault} beyond {} runs", fault.max_runs()));
            }
            outcome.absent.extend(hit.is_empty().then_some(fault));
            for run in hit.into_iter().take(DESCRIBED_RUNS) {
                outcome.hit.push(self.describe(run).await);
            }
        }
        let mut failed = BTreeMap::new();
        for run in self.runs(&FAILED).await? {
            failed.insert(run.id, run.task.unwrap_or_default());
        }
        // The failure of a step or an undo is that of its own run, and not of the runs above it.
        let attempted = self.proxy.state().runs.clone();
        for (run, place) in attempted {
            let runs = self.with_parents(run).await;
            let Some(view) = runs.first().filter(|view| FAILED.contains(&view.state)) else { continue };
            failed.remove(&run);
            parents.extend(runs[1..].iter().map(|parent| parent.id));
            let is_unanswered = |attempt: &AttemptRecord| {
                attempt.error.starts_with("chaos: ")
                    || attempt.result == AttemptResult::OutcomeUnknown
                    || (attempt.status.is_some_and(|status| status >= 500)
                        && !self.proxy.state().webhooks.answered.contains(&run))
            };
            match view.attempts.last() {
                Some(last) if view.durable && !self.retries && last.result == AttemptResult::TimedOut => {
                    outcome.exhausted.push(place);
                }
                _ if refused.contains(&run) => {}
                Some(last) if is_unanswered(last) => outcome.exhausted.push(place),
                _ => _ = failed.insert(run, place),
            }
        }
        for (run, place) in failed.into_iter().filter(|(run, _)| !parents.contains(run)) {
            outcome.failed.entry(place).or_default().push(self.describe(run).await);
        }
        outcome.seen = self.proxy.state().seen.clone();
        Ok(outcome)
    }
}

fn exit_of(command: &mut Program) -> Option<String> {
    let status = describe_exit(command.status()?);
    Some(format!("your command ended with {status}, but must run until it is stopped{}", command.tail()))
}
