//! Judges the conditions about a task. Only evidence of health is [`Verdict::Clear`]: a read that was cut short
//! shows nothing.

use campanile_model::{
    AlertCondition, AlertRule, Anomaly, Author, FailureRate, Kind, Millis, Origin, QueueStage, Run, RunState, StepKey,
    StepStage, TaskState, TaskStatus, Timestamp, limits, text,
};
use campanile_store::{LedgerQuery, RunQuery, StoreResult, View};

use crate::definition::ANOMALY_MIN_RUNS;

/// The oldest approvals of a namespace that are read for one task. Others are found among its old runs.
const MAX_APPROVALS: usize = 200;

/// An alert about a missed occurrence lasts this long after the next fire that is on time, so that the leader sees it
/// even if the task fires very often.
const MISSED_LINGERS: Millis = Millis::from_secs(5);
/// The runs that are read beyond those to judge, because some are live or cancelled.
const SPARE_RUNS: usize = 20;
/// The most runs of one task that are read for one condition.
const MAX_RUNS_READ: usize = 2000;
/// Turns the median absolute deviation of a normal distribution into its standard deviation.
const MAD_TO_DEVIATION: f64 = 1.4826;
/// The least deviation, as a share of the median and in milliseconds. Without it, a task whose runs all take the same
/// time would raise an alert for any jitter.
const MIN_DEVIATION: (f64, f64) = (0.1, 50.0);
const ERROR_BYTES: usize = 300;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The condition holds, for this reason.
    Holds(String),
    Clear,
    /// An alert neither fires nor resolves.
    Unknown,
}

impl From<Option<String>> for Verdict {
    fn from(why: Option<String>) -> Self {
        why.map_or(Self::Clear, Self::Holds)
    }
}

/// A task as one round sees it.
pub struct Subject<'a> {
    pub view: &'a View,
    pub task: &'a TaskState,
    /// The task's old live runs that the round has read.
    pub old_runs: &'a [Run],
    pub now: Timestamp,
}

/// Rounds a span for a sentence.
pub fn rounded(span: Millis) -> Millis {
    if span >= Millis::from_secs(10) { Millis(span.0 / 1000 * 1000) } else { span }
}

impl Subject<'_> {
    pub fn judge(&self, rule: &AlertRule) -> StoreResult<Verdict> {
        match rule.spec.when {
            AlertCondition::ConsecutiveFailures(count) => self.consecutive_failures(count),
            AlertCondition::FailureRate(rate) => self.failure_rate(rate),
            AlertCondition::Missed(_) => self.missed(rule.created_at),
            AlertCondition::NotStartedWithin(span) => self.overdue(span, "started", |run| !run.has_begun()),
            AlertCondition::NotFinishedWithin(span) => self.overdue(span, "finished", Run::is_listed),
            AlertCondition::NoSuccessFor(span) => self.no_success(span, rule.spec.selector.task.is_some()),
            AlertCondition::Lateness(span) => self.lateness(span),
            AlertCondition::Anomaly(anomaly) => self.anomaly(anomaly),
            AlertCondition::Unsettled(_) => {
                let oldest = self
                    .view
                    .next_unsettled(&self.task.namespace, self.task.id)?
                    .filter(|(task, _)| *task == self.task.id);
                Ok(oldest
                    .map(|(_, run)| self.view.run(run))
                    .transpose()?
                    .flatten()
                    .map(|run| run.describe_unsettled())
                    .into())
            }
            AlertCondition::ApprovalWaiting(span) => self.approval_waiting(span),
            AlertCondition::UnfiredEvents(span) => {
                let failed_at = self.task.details.matches.failed_at.filter(|at| self.now.since(*at) < span);
                let why = |at| format!("at {at}, a filter's error, a quota or a loop kept an event from firing it");
                Ok(failed_at.map(why).into())
            }
            AlertCondition::QueueAge(_)
            | AlertCondition::NodeDown(_)
            | AlertCondition::Problems(_)
            | AlertCondition::SourceFaults(_)
            | AlertCondition::HookRefusals(_)
            | AlertCondition::WorkerLost(_) => Ok(Verdict::Clear),
        }
    }

    fn approval_waiting(&self, span: Millis) -> StoreResult<Verdict> {
        let is_function = self.view.spec(self.task.id, self.task.version)?.is_some_and(|spec| spec.durable.is_some());
        if !is_function && !self.task.flow.as_ref().is_some_and(|flow| flow.is_workflow) {
            return Ok(Verdict::Clear);
        }
        let holds = |name: String, id, since| {
            Ok(Verdict::Holds(format!("step {name:?} of run {id} has waited for a signal since {since}")))
        };
        let listed = self.view.approvals(&self.task.namespace, &[]).take(MAX_APPROVALS).map(|row| Ok(row?.0));
        let listed = listed.collect::<StoreResult<Vec<_>>>()?;
        for id in listed.iter().copied().chain(self.old_runs.iter().map(|run| run.id)) {
            if is_function
                && let Some(run) = self.view.run(id)?.filter(|run| run.task == self.task.id)
                && let Some(row) =
                    self.view.chains().open_wait(&run)?.filter(|row| self.now.since(row.started_at) >= span)
            {
                return holds(row.name, id, row.started_at);
            }
            let Some(run) = self.view.workflow_run(id)?.filter(|run| run.context.task == self.task.id) else {
                continue;
            };
            for step in run.active.iter() {
                let row = self.view.step_row(id, StepKey::whole(step))?;
                if let Some(since) =
                    row.started_at.filter(|at| row.stage == StepStage::AwaitingSignal && self.now.since(*at) >= span)
                {
                    return holds(self.view.compiled_step(&run, step)?.name, id, since);
                }
            }
        }
        let is_known = listed.len() < MAX_APPROVALS || self.view.task_counts(self.task)?.live == 0;
        Ok(if is_known { Verdict::Clear } else { Verdict::Unknown })
    }

    /// Reads the latest `count` of the task's runs that are wanted, newest first. Returns `None` if too many others are
    /// in the way.
    fn latest(&self, count: usize, is_wanted: impl Fn(&Run) -> bool) -> StoreResult<Option<Vec<Run>>> {
        let mut query = RunQuery { state: None, after: None, max: count + SPARE_RUNS };
        let mut found = Vec::new();
        let mut read = 0;
        while self.task.tally.fired > 0 && found.len() < count {
            if read >= MAX_RUNS_READ {
                return Ok(None);
            }
            let page = self.view.runs_of(self.task.id, &query)?;
            found.extend(page.items.into_iter().filter(&is_wanted));
            read += query.max;
            let Some(next) = page.next else { break };
            query = RunQuery { after: Some(next), max: read, ..query };
        }
        found.truncate(count);
        Ok(Some(found))
    }

    fn consecutive_failures(&self, count: u32) -> StoreResult<Verdict> {
        let results = self.view.results(self.task)?;
        // A task that was created again under the same name has shown nothing yet.
        let Some((last, ..)) = results.last else { return Ok(Verdict::Unknown) };
        if results.failures < count {
            return Ok(Verdict::Clear);
        }
        let error = self.view.run(last)?.and_then(|mut run| run.attempts.pop()).map(|attempt| attempt.error);
        let error =
            error.filter(|error| !error.is_empty()).map(|error| format!(": {}", text::shorten(error, ERROR_BYTES)));
        Ok(Verdict::Holds(match (results.failures, error.unwrap_or_default()) {
            (1, error) => format!("run {last} failed{error}"),
            (failures, error) => format!("{failures} runs in a row failed, the last of them {last}{error}"),
        }))
    }

    fn failure_rate(&self, FailureRate { ratio, runs, .. }: FailureRate) -> StoreResult<Verdict> {
        let failed = match self.task.details.recent.failures(runs) {
            Some(failed) => failed,
            // The task's runs may be from before level 17.
            None => {
                match self.latest(runs as usize, |run| run.state.is_finished() && run.state != RunState::Cancelled)? {
                    Some(judged) if judged.len() == runs as usize => {
                        judged.iter().filter(|run| run.state != RunState::Succeeded).count() as u32
                    }
                    _ => return Ok(Verdict::Unknown),
                }
            }
        };
        Ok((failed * 1000 >= ratio.0 * runs).then(|| format!("{failed} of the last {runs} runs failed")).into())
    }

    /// Ignores what was missed before `since`.
    fn missed(&self, since: Timestamp) -> StoreResult<Verdict> {
        let tally = &self.task.tally;
        if tally.beyond_window + tally.policy_skip + tally.coalesced + tally.not_started == 0 {
            return Ok(Verdict::Clear);
        }
        let max = limits::ALERT_RUNS as usize;
        let query = LedgerQuery { from: Some(since), until: None, newest_first: true, after: None, max };
        // A range of missed occurrences can grow past entries that are newer than its start.
        let mut missed = None;
        let mut on_time = Timestamp::MIN;
        let mut has_fired_on_time = false;
        for entry in self.view.ledger(self.task.id, &query)?.items {
            match entry.run.map(|run| self.view.run(run)).transpose()?.flatten() {
                Some(run) if run.state != RunState::Missed => {
                    let is_on_time =
                        run.origin == Origin::Schedule && run.fired_at.since(run.due_at) <= self.task.grace;
                    has_fired_on_time |= is_on_time;
                    if is_on_time && self.now.since(run.fired_at) >= MISSED_LINGERS {
                        on_time = on_time.max(entry.last);
                    }
                }
                None if entry.kind != Kind::Missed => {}
                _ => missed = missed.max(Some(entry.last)),
            }
        }
        Ok(match missed {
            Some(at) if at > on_time => Verdict::Holds(format!("the occurrence of {at} was missed")),
            // Other entries or retention may have pushed the missed occurrence out of sight.
            _ if has_fired_on_time => Verdict::Clear,
            _ => Verdict::Unknown,
        })
    }

    /// Finds a live run that `is_behind` long after it was due, or an occurrence that has not even fired. Other runs may
    /// be behind too: the evaluator resolves the alert only after it has read all.
    fn overdue(&self, span: Millis, verb: &str, is_behind: fn(&Run) -> bool) -> StoreResult<Verdict> {
        // A backfill's runs are due when they fire.
        let is_overdue = |due_at: Timestamp| self.now.since(due_at) > span;
        let tracked = self.view.live_among(&self.task.live[..self.task.live.len().min(SPARE_RUNS)])?;
        let latest = self.latest(SPARE_RUNS, |_| true)?.unwrap_or_default();
        let mut runs = self.old_runs.iter().chain(&tracked).chain(latest.iter().rev());
        if let Some(run) = runs.find(|run| !run.state.is_finished() && is_behind(run) && is_overdue(run.due_at)) {
            let name = match run.owned_step() {
                Some(link) => format!("step {:?} of run {}", link.step, link.run),
                None => format!("run {}", run.id),
            };
            return Ok(Verdict::Holds(format!("{name} was due at {}, and has not {verb} within {span}", run.due_at)));
        }
        let unfired = self.task.next.filter(|next| self.task.status == TaskStatus::Active && is_overdue(next.due_at));
        if let Some(next) = unfired {
            return Ok(Verdict::Holds(format!("the occurrence of {} has not fired within {span}", next.due_at)));
        }
        // A run that has run out of time is no longer behind, but nothing has caught up.
        let has_expired = |run: &Run| {
            let limit = run.expires_at().into_iter().chain(run.ends_by()).min();
            run.state == RunState::Missed
                || (run.state != RunState::Succeeded
                    && limit.zip(run.finished_at).is_some_and(|(limit, end)| limit <= end))
        };
        Ok(if latest.first().is_some_and(has_expired) { Verdict::Unknown } else { Verdict::Clear })
    }

    fn no_success(&self, span: Millis, is_named: bool) -> StoreResult<Verdict> {
        let task = self.task;
        let results = self.view.results(task)?;
        let has_succeeded = results.last_success.is_some_and(|last| self.now.since(last) <= span);
        if has_succeeded || task.one_shot {
            return Ok(Verdict::Clear);
        }
        if task.status == TaskStatus::Finished {
            return Ok(if results.failures > 0 { Verdict::Unknown } else { Verdict::Clear });
        }
        let pauses = if task.history.has_pauses { self.view.pauses(task.id)?.0 } else { Vec::new() };
        let is_by_cluster =
            pauses.last().is_some_and(|(pause, _)| pause.author.as_ref().is_some_and(Author::is_cluster));
        if task.status == TaskStatus::Paused && !is_by_cluster {
            return Ok(Verdict::Clear);
        }
        let Some(spec) = self.view.spec(task.id, task.version)? else { return Ok(Verdict::Unknown) };
        // Without a schedule, nothing says that a run is due, unless the rule names the task and it has run before.
        if spec.schedules.is_empty() && results.failures == 0 && !(is_named && task.tally.fired > 0) {
            return Ok(Verdict::Clear);
        }
        let resumed_at = pauses.iter().rev().find_map(|(_, resume)| resume.as_ref()).map(|resume| resume.at);
        // The current version may be the first with a schedule.
        let is_untried =
            !spec.schedules.is_empty() && task.tally.fired == task.tally.triggered && results.failures == 0;
        let defined_at = if is_untried { task.version_at } else { task.created_at };
        let expected_since = resumed_at.into_iter().chain(spec.start_at).fold(defined_at, Timestamp::max);
        if self.now.since(expected_since) <= span {
            return Ok(Verdict::Unknown);
        }
        let last = results.last_success.map(|last| format!("; the last did at {last}")).unwrap_or_default();
        let pause = if task.status == TaskStatus::Paused { "; the cluster has paused the task" } else { "" };
        Ok(Verdict::Holds(format!("no run has succeeded for more than {span}{last}{pause}")))
    }

    fn lateness(&self, span: Millis) -> StoreResult<Verdict> {
        let has_scheduled_runs = self.task.tally.fired > self.task.tally.triggered;
        let latest = if has_scheduled_runs { self.latest(1, |run| run.origin == Origin::Schedule)? } else { None };
        let Some(run) = latest.into_iter().flatten().next() else { return Ok(Verdict::Unknown) };
        let late = run.fired_at.since(run.due_at);
        Ok((late > span).then(|| format!("run {} fired {} after it was due", run.id, rounded(late))).into())
    }

    fn anomaly(&self, Anomaly { deviations, runs, .. }: Anomaly) -> StoreResult<Verdict> {
        let runs = self.latest(runs as usize + 1, |run| run.state == RunState::Succeeded)?.unwrap_or_default();
        let durations: Vec<Millis> = runs.iter().map(duration).collect();
        Ok(match durations.split_first().filter(|(_, earlier)| earlier.len() >= ANOMALY_MIN_RUNS as usize) {
            Some((last, earlier)) => {
                explain_outlier(*last, earlier, deviations.into()).map(|why| format!("run {} {why}", runs[0].id)).into()
            }
            None => Verdict::Unknown,
        })
    }
}

/// Returns how long a finished run took. The wait for a worker does not count.
fn duration(run: &Run) -> Millis {
    let claimed_at = run.work.as_ref().and_then(|work| match &work.stage {
        QueueStage::Leased(lease) => {
            Some(lease.times_out.saturating_sub(work.route.timeout).saturating_sub(run.details.grace).max(run.fired_at))
        }
        _ => None,
    });
    run.finished_at.unwrap_or(run.fired_at).since(claimed_at.unwrap_or(run.fired_at))
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    (values[(values.len() - 1) / 2] + values[values.len() / 2]) / 2.0
}

/// Compares a duration with earlier ones by their median and their median absolute deviation, which single outliers
/// among them do not move.
fn explain_outlier(last: Millis, earlier: &[Millis], allowed: f64) -> Option<String> {
    if earlier.len() < ANOMALY_MIN_RUNS as usize {
        return None;
    }
    let usual = median(earlier.iter().map(|span| span.0 as f64).collect());
    let deviation = MAD_TO_DEVIATION * median(earlier.iter().map(|span| (span.0 as f64 - usual).abs()).collect());
    let deviation = deviation.max(usual * MIN_DEVIATION.0).max(MIN_DEVIATION.1);
    let distance = (last.0 as f64 - usual) / deviation;
    let [usual, deviation] = [usual, deviation].map(|millis| rounded(Millis(millis as u64)));
    (distance.abs() > allowed).then(|| {
        format!(
            "took {}, which is {:.1} deviations {} than usual: the {} runs before it have a median of {usual} and a deviation of {deviation}",
            rounded(last),
            distance.abs(),
            if distance > 0.0 { "slower" } else { "faster" },
            earlier.len(),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outlier_is_far_from_the_median_by_the_usual_spread() {
        let steady = [60, 61, 59, 60, 3600, 62].map(Millis::from_secs);
        let judge = |seconds, earlier: &[Millis]| explain_outlier(Millis::from_secs(seconds), earlier, 5.0);
        assert_eq!(judge(80, &steady), None, "the deviation is at least a tenth of the median");
        assert_eq!(
            judge(600, &steady).unwrap(),
            "took 10m, which is 89.2 deviations slower than usual: the 6 runs before it have a median of 1m and a \
             deviation of 6050ms"
        );
        assert!(judge(1, &steady).unwrap().contains("faster"));
        assert_eq!(judge(600, &steady[..4]), None, "too few runs");
        assert_eq!(judge(600, &[10, 200, 400, 60, 300].map(Millis::from_secs)), None, "the runs always vary much");
    }
}
