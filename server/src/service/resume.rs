//! Lists what the resume of a held cluster would do. It decides as the scheduler does, and changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::{ResumeAction, ResumeItem, ResumePreview};
use campanile_model::{
    AttemptAction, Decision, Gap, Kind, Leftover, Phase, Restored, Run, RunId, RunState, TaskId, TaskSpec, TaskState,
    TaskStatus, Timer, Timestamp, limits,
};
use campanile_store::{StoreResult, TimerKey, View};

use super::{Consistency, Principal, Service, ServiceResult, op};
use crate::definition::plan_cache::PlanCache;
use crate::policy::{attempt, occurrence};

const PAGE: usize = 1000;

impl Service {
    pub async fn preview_resume(&self, by: &Principal) -> ServiceResult<ResumePreview> {
        self.authorize(&op::PREVIEW_RESUME, by, None).await?;
        self.barrier(Consistency::Linearizable).await?;
        let plans = self.plans.clone();
        let now = self.clock.now();
        self.read("", move |view| {
            let Some(held) = view.restored().filter(|_| view.is_held()) else { return Ok(ResumePreview::default()) };
            let gap = held.gap.map(|gap| Gap { until: Some(now), ..gap });
            let restored = Restored { resumed_at: Some(now), gap, ..held };
            Ok(Preview { view, restored, now, items: BTreeMap::new(), unlisted: 0 }.make(&plans)?)
        })
        .await
    }
}

struct Preview<'v> {
    view: &'v View,
    /// As it is after the resume.
    restored: Restored,
    now: Timestamp,
    items: BTreeMap<(ResumeAction, TaskId, &'static str), ResumeItem>,
    unlisted: u64,
}

impl Preview<'_> {
    fn make(mut self, plans: &PlanCache) -> StoreResult<ResumePreview> {
        let mut preview = ResumePreview::default();
        self.add_occurrences(plans)?;
        self.add_runs()?;
        for namespace in self.view.namespaces()?.into_keys() {
            preview.waiting_events += self.view.inbox(&namespace)?.backlog();
            let view = self.view;
            let now = self.now;
            view.visit_due_matches(&namespace, now, |task, due_at, delayed| {
                if delayed.fires_at(due_at, self.restored.gap) <= now {
                    self.add(ResumeAction::Fire, task, "the delay of an event's match has ended", due_at, 1, None)?;
                }
                Ok(())
            })?;
        }
        self.add_delayed_jobs()?;
        for timer in self.view.backfill_timers()? {
            let Some(backfill) = self.view.backfills(timer.task)?.pop() else { continue };
            let first = backfill.reached.unwrap_or(backfill.from);
            let left = u64::from(backfill.total - backfill.handled());
            self.add(ResumeAction::Fire, timer.task, "its backfill continues", first, left, None)?;
        }
        preview.held = true;
        preview.since = self.restored.gap.map(|gap| gap.from);
        preview.unlisted = self.unlisted;
        preview.items = self.items.into_values().collect();
        Ok(preview)
    }

    /// Counts `count` things from `first` on. A full list gives up its least harmful item.
    fn add(
        &mut self,
        action: ResumeAction,
        task: TaskId,
        detail: &'static str,
        first: Timestamp,
        count: u64,
        run: Option<RunId>,
    ) -> StoreResult<()> {
        let key = (action, task, detail);
        if !self.items.contains_key(&key) {
            let Some(task) = self.view.task(task)? else { return Ok(()) };
            let mut item = ResumeItem::new(action, &task, first, detail);
            item.run = run;
            self.items.insert(key, item);
        }
        self.items.entry(key).and_modify(|item| item.count += count);
        if self.items.len() > limits::PAGE_ITEMS {
            self.unlisted += self.items.pop_last().map_or(0, |(_, item)| item.count);
        }
        Ok(())
    }

    fn add_occurrences(&mut self, plans: &PlanCache) -> StoreResult<()> {
        let mut after = Some(TimerKey::before(self.view.timers_trimmed_until()));
        let mut seen = BTreeSet::new();
        loop {
            let timers = self.view.timers(after, self.now, PAGE)?;
            after = timers.last().map(|row| row.key);
            for row in &timers {
                let Timer::Task(id) = row.key.timer else { continue };
                let task = self.view.task(id)?.filter(|task| task.status == TaskStatus::Active);
                if let Some(task) = task
                    && self.view.is_pending(row, Some(&task))?
                    && seen.insert(id)
                {
                    self.add_occurrences_of(task, plans)?;
                }
            }
            if timers.len() < PAGE {
                return Ok(());
            }
        }
    }

    fn add_occurrences_of(&mut self, mut task: TaskState, plans: &PlanCache) -> StoreResult<()> {
        let Ok(compiled) = plans.get(self.view, &task) else { return Ok(()) };
        let restored = Some(self.restored);
        loop {
            let decisions = occurrence::decide(&task, &compiled.spec, &compiled.plan, self.now, restored);
            for item in &decisions.lines {
                let at = item.scheduled_at;
                match item.decision {
                    _ if task.remaining == Some(0) => return Ok(()),
                    Decision::Fire => {
                        self.add(
                            ResumeAction::Fire,
                            task.id,
                            "it is overdue; `overlap` and `dedup` apply",
                            at,
                            1,
                            None,
                        )?;
                        task.remaining = task.remaining.map(|left| left - 1);
                    }
                    Decision::Lapse { count, reason, .. } if reason.kind() == Kind::Missed => {
                        self.add(ResumeAction::Miss, task.id, "it is overdue, and is not caught up", at, count, None)?;
                    }
                    Decision::Lapse { .. } | Decision::Rearm => {}
                }
            }
            let Some(last) = decisions.lines.last().filter(|_| decisions.more) else { return Ok(()) };
            task.next = last.next;
            task.decided_until = occurrence::decided_until(&task, &decisions.lines).max(task.decided_until);
        }
    }

    fn add_runs(&mut self) -> StoreResult<()> {
        let mut after = None;
        loop {
            let runs = self.view.live_runs(after, PAGE)?;
            after = runs.last().map(|run| run.id);
            let specs = self.view.run_specs(&runs.iter().map(Run::definition_key).collect::<Vec<_>>())?;
            for (mut run, spec) in runs.into_iter().zip(specs) {
                run.details.extension.0 += self.restored.gap.map_or(0, |gap| gap.after(run.fired_at).0);
                let Some((action, detail)) = spec.map(|spec| self.fate(&run, &spec)).transpose()?.flatten() else {
                    continue;
                };
                self.add(action, run.task, detail, run.due_at, 1, Some(run.id))?;
                if let Some(link) = run.step().filter(|_| action == ResumeAction::Expire)
                    && let Some(workflow) =
                        self.view.workflow_run(link.run)?.filter(|run| run.graph.first_undo.is_some())
                {
                    let parent = self.view.run(link.run)?;
                    let detail = "a step fails, so the steps before it may be undone";
                    self.add(
                        ResumeAction::Undo,
                        workflow.context.task,
                        detail,
                        run.due_at,
                        1,
                        parent.map(|parent| parent.id),
                    )?;
                }
            }
            if after.is_none() {
                return Ok(());
            }
        }
    }

    fn fate(&self, run: &Run, spec: &TaskSpec) -> StoreResult<Option<(ResumeAction, &'static str)>> {
        let is_late = run.expires_at().into_iter().chain(run.ends_by()).any(|at| at < self.now);
        Ok(Some(match self.restored.leftover(run, spec) {
            Some(leftover) => (ResumeAction::Expire, leftover.reason()),
            None if run.is_workflow() && run.state == RunState::Running => {
                let Some(workflow) = self.view.workflow_run(run.id)? else { return Ok(None) };
                let is_failing = is_late || workflow.outcome.is_some_and(|outcome| outcome != RunState::Succeeded);
                if is_failing && workflow.graph.first_undo.is_some() && workflow.phase < Phase::Finally {
                    (ResumeAction::Undo, "it had failed, was cancelled or was past its deadline")
                } else {
                    (ResumeAction::Continue, "its next steps start when they are ready")
                }
            }
            None if is_late => (ResumeAction::Expire, "it is past its deadline or its start_by"),
            None if run.is_parent() => return Ok(None),
            None if run.state != RunState::Running || self.restored.gap.is_some_and(|gap| run.fired_at > gap.from) => {
                (ResumeAction::Start, "it is waiting")
            }
            None if attempt::after_loss(run, spec, self.now) == AttemptAction::Repeat => {
                (ResumeAction::Repeat, "its attempt was in flight")
            }
            None => (ResumeAction::Expire, "its attempt was in flight, and it may not have another"),
        }))
    }

    fn add_delayed_jobs(&mut self) -> StoreResult<()> {
        let mut from = Timestamp::MIN;
        let mut tasks = BTreeSet::new();
        loop {
            // Many timers may share an instant, so a page ends with all of its last instant.
            let mut max = PAGE;
            let timers = loop {
                let timers = self.view.delay_timers(from, max)?;
                if timers.len() < max || timers[0].at < timers[max - 1].at {
                    break timers;
                }
                max *= 2;
            };
            tasks.extend(timers.iter().filter(|timer| timer.at <= self.now).map(|timer| timer.task));
            match timers.last().filter(|last| timers.len() == max && last.at <= self.now) {
                Some(last) => from = last.at,
                None => break,
            }
        }
        for task in self.view.tasks(&tasks.into_iter().collect::<Vec<_>>())?.into_iter().flatten() {
            self.add_delayed_jobs_of(&task)?;
        }
        Ok(())
    }

    fn add_delayed_jobs_of(&mut self, task: &TaskState) -> StoreResult<()> {
        let Some(spec) = self.view.spec(task.id, task.version)? else { return Ok(()) };
        let mut after = None;
        loop {
            let mut jobs = self.view.delayed_jobs_of(task, after, PAGE)?;
            jobs.retain(|job| job.due_at <= self.now);
            for job in &jobs {
                let (action, detail) = if self.restored.may_have_sent(job.submitted_at, &spec) {
                    (ResumeAction::Expire, Leftover::AtMostOnce.reason())
                } else {
                    (ResumeAction::Fire, "it is a delayed job that is due")
                };
                self.add(action, task.id, detail, job.due_at, 1, Some(job.id))?;
            }
            let Some(last) = jobs.last().filter(|_| jobs.len() == PAGE) else { return Ok(()) };
            after = Some((last.due_at, last.id));
        }
    }
}
