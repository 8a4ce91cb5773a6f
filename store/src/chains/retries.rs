//! What the retry of a workflow run takes over before its steps start, and what it decides then.

use campanile_model::{
    Action, ActionKind, Code, CompiledStep, Delivery, InputChange, Level, NumberedStep, Plan, Rejection, RetryOptions,
    RetrySteps, Rule, Run, RunId, RunState, StepRow, StepSet, StepState, StopReason, Target, TaskName, TaskSpec,
    TaskState, WorkFacts, WorkKind, WorkRecord, WorkState, WorkflowRun, plan,
};

use super::reader::Chains;
use super::records::Recorded;
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, GraphId};

impl Chains<'_> {
    /// Returns the steps that a retry in this version repeats, and what else it asks for.
    pub fn request(
        self,
        graph: GraphId,
        retry: &RetrySteps,
    ) -> StoreResult<Result<(StepSet, RetryOptions), Rejection>> {
        let steps = schema::graph_header(self.0, graph)?.steps;
        Ok(self.name_steps(graph, &retry.from, &retry.keep)?.map(|(from, named)| {
            let options =
                RetryOptions { resends: retry.resend, is_forced: retry.force, uses_latest: retry.latest, ..named };
            (if retry.repeats_all { (0..steps).collect() } else { from }, options)
        }))
    }

    /// Resolves the names in a retry's `from` and `keep`. `STEP/NAME` is a step of that step's child workflow.
    fn name_steps(
        self,
        graph: GraphId,
        from: &[String],
        keep: &[String],
    ) -> StoreResult<Result<(StepSet, RetryOptions), Rejection>> {
        let mut repeated = StepSet::default();
        let mut options = RetryOptions::default();
        for (name, is_kept) in from.iter().map(|name| (name, false)).chain(keep.iter().map(|name| (name, true))) {
            let invalid =
                |problem| Rejection::new(Code::InvalidField, format!("step {name:?} {problem}")).with_field("keep");
            let Some((number, rest, step)) = self.find_step(graph, name)? else {
                let message = format!("version {} of the workflow has no step {name:?}", graph.1);
                return Ok(Err(Rejection::new(Code::StepNotFound, message)));
            };
            if is_kept && step.signal().is_some() {
                return Ok(Err(invalid("takes a signal, which cannot be kept")));
            }
            if is_kept && rest.map_or(repeated.contains(number), |_| from.contains(name)) {
                return Ok(Err(invalid("is in both `from` and `keep`")));
            }
            match (rest, is_kept) {
                (None, false) => repeated.insert(number),
                (None, true) => options.keep.insert(number),
                (Some(rest), false) => options.child_from.push((number, rest.to_owned())),
                (Some(rest), true) => options.child_keep.push((number, rest.to_owned())),
            }
        }
        Ok(Ok((repeated, options)))
    }

    /// Returns the number of the step that a name begins with, the rest of the name, and the step that it ends with.
    fn find_step(self, graph: GraphId, name: &str) -> StoreResult<Option<(u32, Option<&str>, CompiledStep)>> {
        if let Some(number) = schema::step_number(self.0, graph, name)? {
            return Ok(Some((number, None, schema::compiled_step(self.0, graph, number)?)));
        }
        for (at, _) in name.match_indices('/').take(campanile_model::limits::WORKFLOW_DEPTH) {
            let Some(number) = schema::step_number(self.0, graph, &name[..at])? else { continue };
            let namespace = schema::required_task(self.0, graph.0)?.namespace;
            if let Some(task) = self.task_of(&namespace, &schema::compiled_step(self.0, graph, number)?.action)?
                && let Some((.., step)) = self.find_step((task.id, task.version), &name[at + 1..])?
            {
                return Ok(Some((number, Some(&name[at + 1..]), step)));
            }
        }
        Ok(None)
    }

    /// Returns the task that an action of a workflow triggers.
    pub fn task_of(self, namespace: &str, action: &Action) -> StoreResult<Option<TaskState>> {
        let ActionKind::Task(name) = &action.kind else { return Ok(None) };
        let name = TaskName { namespace: namespace.to_owned(), name: name.clone() };
        schema::find_task(self.0, &name)
    }

    /// Returns whether an action's work is `at_most_once`. That of a child workflow is judged by its steps.
    pub fn is_at_most_once(self, run: &WorkflowRun, action: &Action) -> StoreResult<bool> {
        let task = self.task_of(&run.context.namespace, action)?;
        let spec = task.map(|task| schema::required_spec(self.0, task.id, task.version)).transpose()?;
        let spec = spec.as_ref().or(action.spec()).filter(|spec| spec.target.workflow().is_none());
        Ok(spec.is_some_and(|spec| spec.delivery == Delivery::AtMostOnce))
    }

    /// Returns whether work in doubt is sent again only to end that doubt, and then runs under a new id. Work that is
    /// `at_most_once` has its effect at every request, so the first of the two is already its repeat.
    pub fn runs_after_resend(self, run: &WorkflowRun, step: NumberedStep<'_>, row: &StepRow) -> StoreResult<bool> {
        Ok(run.runs_after_resend(step, row) && !self.is_at_most_once(run, &step.action)?)
    }

    /// Returns what must happen instead of running an action whose task cannot continue the work in this row.
    pub fn plan_moved(self, run: &WorkflowRun, step: u32, action: &Action, row: &StepRow) -> StoreResult<Option<Plan>> {
        let is_begun = row.work.is_in_doubt() || row.record.holds_latest;
        let has_failed_run = row.record.latest.is_some() && row.work.state == WorkState::NotMade;
        if row.stands() || !(is_begun || has_failed_run) {
            return Ok(None);
        }
        let task = self.task_of(&run.context.namespace, action)?;
        let earlier = row.record.latest.map(|id| self.newest(id)).transpose()?.and_then(|(_, run)| run);
        if self.loses_journal(row, earlier.as_ref(), task.as_ref())? {
            return Ok(Some(match run.retry.as_ref().is_some_and(|source| source.from.contains(step)) {
                _ if row.work.is_in_doubt() => Plan::Stop(StopReason::DoubtMoved),
                true => Plan::Run,
                false => Plan::Stop(StopReason::ChildReplaced),
            }));
        }
        if !is_begun
            || (task.is_none() && action.spec().is_none())
            || self.can_continue(earlier.as_ref(), task.as_ref())?
        {
            return Ok(None);
        }
        Ok(match earlier.map(|earlier| self.workflow(earlier.id)).transpose()?.flatten() {
            _ if row.work.is_in_doubt() => Some(Plan::Stop(StopReason::DoubtMoved)),
            Some(child) if child.has_undos && row.record.is_own() => Some(Plan::UndoFirst),
            Some(child) if !row.history.is_repeated && self.has_results(&child)? => {
                Some(Plan::Stop(StopReason::ChildReplaced))
            }
            _ => None,
        })
    }

    /// Returns whether a webhook in doubt would now go to another host, and nobody has asked to send it again.
    pub fn is_redirected(
        self,
        run: &WorkflowRun,
        step: &CompiledStep,
        is_undo: bool,
        row: &StepRow,
    ) -> StoreResult<bool> {
        let options = &run.recovery.options;
        if !row.work.is_in_doubt() || row.record.holds_latest || options.resends || options.is_forced {
            return Ok(false);
        }
        let spec_of = |(task, version)| schema::required_spec(self.0, task, version);
        let action = step.action(is_undo);
        let now = match self.task_of(&run.context.namespace, action)? {
            Some(task) => Some(spec_of((task.id, task.version))?),
            None => action.spec().cloned(),
        };
        let before = if let Some(latest) = row.record.latest {
            lookups::run(self.0, latest)?.map(|sent| spec_of((sent.task, sent.version))).transpose()?
        } else if let Some(sender) = row.work.run.map(|id| self.workflow(id)).transpose()?.flatten()
            && let Some(number) = schema::step_number(self.0, sender.version(), &step.name)?
        {
            schema::compiled_step(self.0, sender.version(), number)?.action(is_undo).spec().cloned()
        } else {
            None
        };
        let hosts = before.as_ref().and_then(webhook_host).zip(now.as_ref().and_then(webhook_host));
        Ok(hosts.is_some_and(|(before, now)| !before.eq_ignore_ascii_case(now)))
    }

    /// Returns whether a step's work was that of a durable function, whose journal a run of `task` cannot continue.
    fn loses_journal(self, row: &StepRow, earlier: Option<&Run>, task: Option<&TaskState>) -> StoreResult<bool> {
        let is_other = |id| task.is_none_or(|task| task.id != id);
        Ok(match (earlier, task) {
            (Some(earlier), _) => is_other(earlier.task) && earlier.details.journal.is_some(),
            // Retention has removed the runs of a deleted task, so only its successor tells what they were.
            (None, Some(task)) if row.record.latest.is_some() && row.work.id.is_some_and(|id| is_other(id.task)) => {
                schema::required_spec(self.0, task.id, task.version)?.durable.is_some()
            }
            (None, _) => false,
        })
    }

    /// Returns whether a run of `task` can take over the ids of `earlier`. `None` stands for a step's own target.
    pub(crate) fn can_continue(self, earlier: Option<&Run>, task: Option<&TaskState>) -> StoreResult<bool> {
        let structure = |(task, version)| -> StoreResult<_> {
            let spec = schema::required_spec(self.0, task, version)?;
            let structure = (spec.target.workflow().is_some(), spec.shards, spec.broadcast.is_some());
            Ok((structure != Default::default()).then_some((task, structure)))
        };
        let before = earlier.map(|run| structure((run.task, run.version))).transpose()?.flatten();
        Ok(before == task.map(|task| structure((task.id, task.version))).transpose()?.flatten())
    }

    /// Returns whether work of a run, or of its child workflows, stands.
    pub(crate) fn has_results(self, run: &WorkflowRun) -> StoreResult<bool> {
        for number in 0..run.graph.steps {
            let step = schema::compiled_step(self.0, run.version(), number)?;
            for (_, Recorded { row, child, .. }) in self.records(run, step.numbered(number))? {
                if child.map_or(Ok(row.stands() && step.does_work()), |child| self.has_results(&child))? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns what a step of `parent` asks of the retry of its child workflow. `repeats` is for all of its steps.
    pub fn child_request(
        self,
        parent: &WorkflowRun,
        step: u32,
        child: GraphId,
        repeats: bool,
    ) -> StoreResult<Result<(StepSet, RetryOptions), Rejection>> {
        let own = &parent.recovery.options;
        let names = |all: &[(u32, String)]| -> Vec<String> {
            all.iter().filter(|(of, _)| *of == step).map(|(_, name)| name.clone()).collect()
        };
        let all: StepSet = (0..schema::graph_header(self.0, child)?.steps).collect();
        Ok(self.name_steps(child, &names(&own.child_from), &names(&own.child_keep))?.map(|(from, mut options)| {
            if own.keep.contains(step) {
                options.keep = all.iter().filter(|step| !from.contains(*step)).collect();
            }
            let RetryOptions { resends, is_forced, uses_latest, may_be_stale, .. } = *own;
            (
                if repeats { all } else { from },
                RetryOptions { resends, is_forced, uses_latest, may_be_stale, ..options },
            )
        }))
    }

    /// Lists the steps whose records another version has no place for, each with whether it has work in doubt.
    pub fn dropped_steps(self, run: &WorkflowRun, version: u32) -> StoreResult<Vec<(String, bool)>> {
        let graph = (run.context.task, version);
        let mut dropped = Vec::new();
        for number in (0..run.graph.steps).take_while(|_| graph != run.version()) {
            let old = schema::compiled_step(self.0, run.version(), number)?;
            let new =
                schema::step_number(self.0, graph, &old.name)?.map(|new| schema::compiled_step(self.0, graph, new));
            let new = new.transpose()?.filter(|new| new.accepts_result_of(&old));
            let undo_kind = |step: &CompiledStep| (step.undo.is_some(), step.undoes_per_item);
            if new.as_ref().is_some_and(|new| old.undo.is_none() || undo_kind(new) == undo_kind(&old)) {
                continue;
            }
            let records = self.records(run, old.numbered(number))?;
            let mut has_result = false;
            for (_, Recorded { row, child, .. }) in &records {
                has_result |= row.stands() && (old.does_work() || (old.undo.is_some() && row.is_undoable()));
                has_result |= child.as_ref().map_or(Ok(false), |child| self.has_results(child))?;
                // A durable function that has failed keeps the steps that it has made.
                let latest = row.record.latest.map(|id| self.newest(id)).transpose()?.and_then(|(_, run)| run);
                has_result |= latest.is_some_and(|run| {
                    run.details.journal.is_some() && run.state != campanile_model::RunState::Succeeded
                });
            }
            let is_in_doubt = match new {
                Some(_) => records.iter().any(|(_, found)| found.row.history.undo.is_in_doubt()),
                None => self.doubts_of(run, number)? > 0,
            };
            if is_in_doubt || (new.is_none() && has_result) {
                dropped.push((old.name, is_in_doubt));
            }
        }
        Ok(dropped)
    }

    /// Makes `run`, which has its payload's hash, the next in the chain of `retried`.
    pub fn continue_chain(self, run: &mut WorkflowRun, retried: &WorkflowRun, level: Level) -> StoreResult<()> {
        let has_undone = retried.recovery.has_undone || (retried.has_undos && retried.must_undo());
        run.follows_undo |= level.has(Rule::GuardedResults) && (retried.follows_undo || has_undone);
        let mut first = retried.recovery.first.unwrap_or(retried.id);
        for _ in (0..Self::MAX_RETRIES).take_while(|_| !retried.has_records()) {
            let Some(source) = self.workflow(first)?.and_then(|earlier| earlier.retry) else { break };
            first = source.run;
        }
        let is_changed = run.version() != retried.version() || run.chain.is_some_and(|chain| chain.has_new_payload);
        // A change could make the plan undo what was complete. Only `from` asks for that.
        let repeats_nothing = run.retry.as_ref().is_some_and(|source| source.from.is_empty()) && !run.only_undoes();
        if let Some(chain) = &mut run.chain {
            chain.seals |= retried.has_succeeded_steps && is_changed && repeats_nothing;
        }
        let own = &mut run.recovery;
        let earlier = &retried.recovery;
        own.first = Some(first);
        own.late = own.late.or(earlier.late);
        own.is_dependent = earlier.is_dependent;
        own.newest_before = own.newest_before.max(earlier.newest_before).max(is_changed.then_some(run.id));
        own.was_rejected =
            retried.outcome != Some(RunState::Succeeded) && (earlier.was_rejected || !retried.rejection.is_empty());
        let keeps = !own.options.keep.is_empty() || !own.options.child_keep.is_empty();
        own.options.may_be_stale |=
            is_changed || keeps || earlier.options.may_be_stale || retried.chain.is_some_and(|it| it.had_other_payload);
        own.spent_events.clone_from(&earlier.spent_events);
        Ok(())
    }
}

/// Returns the host and the port of a webhook.
fn webhook_host(spec: &TaskSpec) -> Option<&str> {
    let Target::Http(http) = &spec.target else { return None };
    http.url.split_once("://")?.1.split(['/', '?', '#']).next()?.rsplit('@').next()
}

impl Recorded {
    /// Makes the record one of the retry `run`. Returns the run whose payload the work had, if that was another.
    fn take_over(&mut self, run: &WorkflowRun) -> Option<RunId> {
        let chain = run.chain.unwrap_or_default();
        let row = &mut self.row;
        if run.recovery.options.is_fork && !row.stands() && row.record.latest.is_none() {
            row.work = Default::default();
            self.sent = None;
        }
        if chain.seals {
            row.record.is_sealed |= row.stands() || self.child.is_some();
            row.history.undo = WorkRecord::default();
            self.undo_sent = None;
        }
        let made_by = row.record.made_by.or(run.retry.as_ref().filter(|_| chain.has_new_payload).map(|it| it.run));
        row.record.made_by = made_by.filter(|_| row.stands() || row.work.is_in_doubt());
        row.work.since = row.work.since.min(Some(run.id));
        made_by
    }

    /// Makes the record that of a step that has ended in `state`, and [ends alike](WorkflowRun::ends_alike) in the retry
    /// `run`. Returns false if its result has changed since, or has to be undone first.
    pub fn keep_in(&mut self, run: &WorkflowRun, state: StepState, level: Level) -> bool {
        self.take_over(run);
        if level.has(Rule::UndoneChildrenRunAgain) && self.child.as_ref().is_some_and(|child| child.only_undoes()) {
            return false;
        }
        self.row.stands() == (state == StepState::Succeeded) && !self.row.history.undo.is_in_doubt()
    }

    /// Makes the record that of a step of the retry `run`, and decides what must happen before any step starts. `input`
    /// is [`InputChange::Changed`] if the step may get another input for the same payload.
    pub fn carry_into(&mut self, run: &WorkflowRun, step: NumberedStep<'_>, input: InputChange) -> Plan {
        let chain = run.chain.unwrap_or_default();
        let row = &mut self.row;
        let is_accepted = run.recovery.options.keep.contains(step.number);
        if is_accepted && row.work.state == WorkState::Undone && row.history.event.is_some() {
            row.take_result_back();
        }
        let made_by = self.take_over(run);
        let row = &mut self.row;
        let mut work = WorkFacts::of(run, step, row, Some(row.work.input.unwrap_or_default()));
        work.is_repeated |= run.retry.as_ref().is_some_and(|source| source.from.contains(step.number));
        work.input = if input == InputChange::Same && made_by.is_some() { InputChange::Changed } else { input };
        let child_owes = row.record.is_own() && self.child.as_ref().is_some_and(|child| child.has_undos);
        work.undo = work.undo.or(child_owes.then_some(WorkState::NotMade));
        let planned = plan(work);
        row.history.undoes_first = planned == Plan::UndoFirst && !chain.only_undoes;
        let is_repeated = work.is_repeated && !is_accepted;
        if work.kind == WorkKind::Child {
            row.history.is_repeated = is_repeated;
            row.record.stands &= !is_repeated || work.undo.is_some();
        } else if row.stands() && work.undo.is_none() && (is_repeated || work.kind == WorkKind::Approval) {
            self.drop_result();
        }
        planned
    }
}
