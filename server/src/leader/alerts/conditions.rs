//! Judges the conditions about a task. Each function returns why its condition holds, or `None` if it does not.

use campanile_model::{
    AlertCondition, AlertRule, Anomaly, FailureRate, Kind, Millis, Origin, QueueStage, Run, RunState, TaskState,
    TaskStatus, Timestamp, limits, text,
};
use campanile_store::{LedgerQuery, RunQuery, StoreResult, View};

use crate::definition::ANOMALY_MIN_RUNS;

/// An alert about a missed occurrence lasts this long after the next fire that is on time, so that the leader sees it
/// even if the task fires very often.
const MISSED_LINGERS: Millis = Millis::from_secs(5);
/// The runs that are read beyond those to judge, because some are live or cancelled.
const SPARE_RUNS: usize = 20;
/// Turns the median absolute deviation of a normal distribution into its standard deviation.
const MAD_TO_DEVIATION: f64 = 1.4826;
/// The least deviation, as a share of the median and in milliseconds. Without it, a task whose runs all take the same
/// time would raise an alert for any jitter.
const MIN_DEVIATION: (f64, f64) = (0.1, 50.0);
const ERROR_BYTES: usize = 300;

/// A task as one round sees it.
pub struct Subject<'a> {
    pub view: &'a View,
    pub task: &'a TaskState,
    /// The task's oldest live runs, as far as the round has read them.
    pub old_runs: &'a [Run],
    pub now: Timestamp,
}

/// Rounds a span for a sentence.
pub fn rounded(span: Millis) -> Millis {
    if span >= Millis::from_secs(10) { Millis(span.0 / 1000 * 1000) } else { span }
}

impl Subject<'_> {
    pub fn judge(&self, rule: &AlertRule) -> StoreResult<Option<String>> {
        match rule.spec.when {
            AlertCondition::ConsecutiveFailures(count) => self.consecutive_failures(count),
            AlertCondition::FailureRate(rate) => self.failure_rate(rate),
            AlertCondition::Missed(_) => self.missed(rule.created_at),
            AlertCondition::NotStartedWithin(span) => self.overdue(span, "started", |run| !run.has_begun()),
            AlertCondition::NotFinishedWithin(span) => self.overdue(span, "finished", |_| true),
            AlertCondition::NoSuccessFor(span) => self.no_success(span),
            AlertCondition::Lateness(span) => self.lateness(span),
            AlertCondition::Anomaly(anomaly) => self.anomaly(anomaly),
            AlertCondition::QueueAge(_) | AlertCondition::NodeDown(_) => Ok(None),
        }
    }

    /// Reads the task's latest runs, newest first.
    fn runs(&self, state: Option<RunState>, max: usize) -> StoreResult<Vec<Run>> {
        if self.task.tally.fired == 0 {
            return Ok(Vec::new());
        }
        Ok(self.view.runs_of(self.task.id, &RunQuery { state, after: None, max })?.items)
    }

    fn consecutive_failures(&self, count: u32) -> StoreResult<Option<String>> {
        let results = self.view.results(self.task)?;
        let Some((last, ..)) = results.last.filter(|_| results.failures >= count) else { return Ok(None) };
        let error = self.view.run(last)?.and_then(|mut run| run.attempts.pop()).map(|attempt| attempt.error);
        let error =
            error.filter(|error| !error.is_empty()).map(|error| format!(": {}", text::shorten(error, ERROR_BYTES)));
        Ok(Some(match (results.failures, error.unwrap_or_default()) {
            (1, error) => format!("run {last} failed{error}"),
            (failures, error) => format!("{failures} runs in a row failed, the last of them {last}{error}"),
        }))
    }

    fn failure_rate(&self, FailureRate { ratio, runs, .. }: FailureRate) -> StoreResult<Option<String>> {
        let states = self.runs(None, runs as usize + SPARE_RUNS)?.into_iter().map(|run| run.state);
        let judged: Vec<_> =
            states.filter(|state| state.is_finished() && *state != RunState::Cancelled).take(runs as usize).collect();
        let failed = judged.iter().filter(|state| **state != RunState::Succeeded).count() as u32;
        let holds = judged.len() == runs as usize && failed * 1000 >= ratio.0 * runs;
        Ok(holds.then(|| format!("{failed} of the last {runs} runs failed")))
    }

    /// Ignores what was missed before `since`.
    fn missed(&self, since: Timestamp) -> StoreResult<Option<String>> {
        let tally = &self.task.tally;
        if tally.beyond_window + tally.policy_skip + tally.coalesced + tally.not_started == 0 {
            return Ok(None);
        }
        let max = limits::ALERT_RUNS as usize;
        let query = LedgerQuery { from: Some(since), until: None, newest_first: true, after: None, max };
        // A range of missed occurrences can grow past entries that are newer than its start.
        let (mut missed, mut on_time) = (None, Timestamp::MIN);
        for entry in self.view.ledger(self.task.id, &query)?.items {
            match entry.run.map(|run| self.view.run(run)).transpose()?.flatten() {
                Some(run) if run.state != RunState::Missed => {
                    let is_on_time =
                        run.origin == Origin::Schedule && run.fired_at.since(run.due_at) <= self.task.grace;
                    if is_on_time && self.now.since(run.fired_at) >= MISSED_LINGERS {
                        on_time = on_time.max(entry.last);
                    }
                }
                None if entry.kind != Kind::Missed => {}
                _ => missed = missed.max(Some(entry.last)),
            }
        }
        Ok(missed.filter(|missed| *missed > on_time).map(|at| format!("the occurrence of {at} was missed")))
    }

    /// Finds a live run that `is_behind` long after it was due, or an occurrence that has not even fired.
    fn overdue(&self, span: Millis, verb: &str, is_behind: fn(&Run) -> bool) -> StoreResult<Option<String>> {
        // A backfill's runs are due when they fire.
        let is_overdue = |due_at: Timestamp| self.now.since(due_at) > span;
        let tracked = self.view.live_among(&self.task.live[..self.task.live.len().min(SPARE_RUNS)])?;
        let latest = self.runs(None, SPARE_RUNS)?;
        let mut runs = self.old_runs.iter().chain(&tracked).chain(latest.iter().rev());
        if let Some(run) = runs.find(|run| !run.state.is_finished() && is_behind(run) && is_overdue(run.due_at)) {
            return Ok(Some(format!("run {} was due at {}, and has not {verb} within {span}", run.id, run.due_at)));
        }
        let unfired = self.task.next.filter(|next| self.task.status == TaskStatus::Active && is_overdue(next.due_at));
        Ok(unfired.map(|next| format!("the occurrence of {} has not fired within {span}", next.due_at)))
    }

    fn no_success(&self, span: Millis) -> StoreResult<Option<String>> {
        if self.task.status != TaskStatus::Active || self.task.one_shot {
            return Ok(None);
        }
        Ok(match self.view.results(self.task)?.last_success {
            last if self.now.since(last.unwrap_or(self.task.created_at)) <= span => None,
            Some(last) => Some(format!("no run has succeeded for more than {span}; the last did at {last}")),
            None => Some(format!("no run has succeeded for more than {span}")),
        })
    }

    fn lateness(&self, span: Millis) -> StoreResult<Option<String>> {
        let latest = self.runs(None, SPARE_RUNS)?.into_iter().find(|run| run.origin == Origin::Schedule);
        let late = latest.map(|run| (run.id, run.fired_at.since(run.due_at))).filter(|(_, late)| *late > span);
        Ok(late.map(|(run, late)| format!("run {run} fired {} after it was due", rounded(late))))
    }

    fn anomaly(&self, Anomaly { deviations, runs, .. }: Anomaly) -> StoreResult<Option<String>> {
        let runs = self.runs(None, runs as usize + SPARE_RUNS).map(|latest| {
            latest
                .into_iter()
                .filter(|run| run.state == RunState::Succeeded)
                .take(runs as usize + 1)
                .collect::<Vec<_>>()
        })?;
        let durations: Vec<Millis> = runs.iter().map(duration).collect();
        let explained =
            durations.split_first().and_then(|(last, earlier)| explain_outlier(*last, earlier, deviations.into()));
        Ok(explained.map(|why| format!("run {} {why}", runs[0].id)))
    }
}

/// Returns how long a finished run took. The wait for a worker does not count.
fn duration(run: &Run) -> Millis {
    let claimed_at = run.work.as_ref().and_then(|work| match &work.stage {
        QueueStage::Leased(lease) => Some(lease.times_out.saturating_sub(work.route.timeout).max(run.fired_at)),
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
