//! Steps that call a task. A call that is asked for again continues the chain of its run.

use campanile_model::{
    CallLink, Code, Concurrency, EventKey, Inherited, Journal, JournalRow, Json, PartRecords, Rejection, Reply, Rule,
    Run, RunContext, RunId, RunPolicy, StepPart, StepState, TaskName, TaskState, WorkCause, WorkState, limits,
};

use crate::apply::context::{Apply, ApplyError, ApplyResult, reject};
use crate::apply::runs::{Call, RetryKind, RunInput};
use crate::chains::Chains;
use crate::error::StoreResult;
use crate::lookups::LENT_PERMIT;
use crate::schema::{self, RunBlob};

/// Gives one code to all refusals that pass, so that a worker knows when to ask again.
fn for_worker(error: ApplyError) -> ApplyError {
    let ApplyError::Rejected(rejection) = error else { return error };
    let code = match rejection.code {
        Code::QuotaExceeded if rejection.field.is_some() => Code::LimitExceeded,
        Code::QuotaExceeded | Code::RunLive => Code::Overloaded,
        code => code,
    };
    ApplyError::Rejected(Rejection { code, ..rejection })
}

impl Apply<'_> {
    /// Starts the run of a call, or takes a result that a person has supplied since the call failed.
    pub(super) fn begin_call(
        &mut self,
        run: &Run,
        journal: &Journal,
        old: Option<&JournalRow>,
        row: JournalRow,
        name: &str,
        payload: Option<&Json>,
    ) -> ApplyResult<JournalRow> {
        let task = self.callable_task(run, TaskName { namespace: journal.namespace.clone(), name: name.to_owned() })?;
        self.check_payload(&task.namespace, payload).map_err(for_worker)?;
        // A call that was renamed would make again what its earlier run has made.
        if let Some(position) = journal.partial.last().filter(|_| old.is_none())
            && let other = schema::journal_row(&self.read(), journal.id, *position)?
            && other.run != run.id
        {
            let message = format!(
                "the code has not continued step {:?}, which is made in part; restore or settle it",
                other.name
            );
            return reject(Code::RetryRefused, message);
        }
        let earlier = old.map(|old| self.earlier_call(old, &task)).transpose()?.flatten();
        earlier.iter().try_for_each(Self::check_not_erased)?;
        // Without a payload, a retry would take that of the earlier run.
        let default = match earlier {
            Some(_) if payload.is_none() => schema::required_spec(&self.read(), task.id, task.version)?.payload,
            _ => None,
        };
        let sent = earlier.as_ref().map(|earlier| Chains(&self.read()).payload(earlier)).transpose()?.flatten();
        let is_changed = earlier.is_some() && EventKey::of(payload.or(default.as_ref())) != EventKey::of(sent.as_ref());
        let default = is_changed.then(|| default.unwrap_or_else(Json::null));
        let payload = payload.or(default.as_ref());
        if let Some(made) = earlier.as_ref().filter(|earlier| earlier.work_state() == WorkState::Made) {
            if is_changed {
                return reject(
                    Code::RetryRefused,
                    format!("run {} has made it from another input; settle the step", made.id),
                );
            }
            let output = schema::run_blob(&self.read(), made.id, RunBlob::Output)?;
            return Ok(JournalRow { child: Some(made.id), output, ..row.ended(StepState::Succeeded, "", self.time) });
        }
        let RunContext { trace, cause, .. } = run.passed_on();
        let inherited = Inherited { task: task.display_name(), scheduled_at: run.scheduled_for(), step: None };
        let context =
            RunContext { trace, cause, inherited: Some(Box::new(inherited)), ..self.resolve_run_keys(&task, payload)? };
        let mut input = RunInput { payload: payload.cloned(), carried: Some(context), ..RunInput::default() };
        input.details.labels = self.labels_passed_on(run);
        input.details.priority = run.details.priority.filter(|_| self.level().has(Rule::InheritedLabels));
        let link = CallLink { journal: journal.id, position: row.position, run: run.id, step: row.name.clone() };
        input.call =
            Some(Call { link, starters: run.details.starters.clone(), is_only_child: journal.open.is_empty() });
        let reply = if let Some(earlier) = earlier {
            input.details.parts =
                earlier.shards().map(|_| Box::new(PartRecords { keeps_made: true, ..PartRecords::default() }));
            self.start_retry_run(&task.namespace, earlier.id, input, RetryKind::Plain)
        } else {
            let cause =
                WorkCause::Step { of: run.work_id(), name: &row.name, part: StepPart::Whole, round: 0, payload };
            input.details.occurrence = Some(cause.id(task.id));
            self.start_manual_run(task, &input)
        };
        match reply.map_err(for_worker)? {
            Reply::Run(started) => Ok(JournalRow { child: Some(started.run), ..row }),
            _ => reject(Code::Deduplicated, "another run holds the task's dedup key"),
        }
    }

    fn callable_task(&self, run: &Run, name: TaskName) -> ApplyResult<TaskState> {
        let invalid = |problem: &str| reject(Code::InvalidField, format!("task {:?} {problem}", name.name));
        if !Chains(&self.read()).current_spec(run)?.calls().contains(&name.name) {
            return invalid("is not in the function's `durable.calls`");
        }
        self.check_namespace_open(&name.namespace)?;
        let task = self.existing_task(&name)?;
        let above = Chains(&self.read()).with_ancestors(run.clone())?;
        self.check_may_trigger(run.task, schema::required_task(&self.read(), run.task)?.version, &task)?;
        if above.len() > limits::WORKFLOW_DEPTH {
            reject(Code::LimitExceeded, format!("calls may be at most {} levels deep", limits::WORKFLOW_DEPTH))
        } else if above.iter().any(|above| above.task == task.id) {
            invalid("would call itself")
        } else if task.flow.as_ref().is_some_and(|flow| flow.dedup.is_some()) {
            invalid("has `dedup`, so its runs cannot belong to one caller")
        } else {
            Ok(task)
        }
    }

    /// Returns the newest run of a failed call, unless the call goes to another task now.
    fn earlier_call(&self, old: &JournalRow, task: &TaskState) -> ApplyResult<Option<Run>> {
        let Some(child) = old.child else { return Ok(None) };
        match self.newest_retry(child)? {
            (_, Some(newest)) if newest.task == task.id => Ok(Some(newest)),
            (newest, _) if newest == child && !old.is_in_doubt && !old.is_partial => Ok(None),
            (newest, _) => reject(
                Code::RetryRefused,
                format!("run {newest} may have had its effect, and cannot be continued; settle the step"),
            ),
        }
    }

    /// Lets a run share the permit of the nearest run from `caller` up that keeps one with the same key while it waits.
    pub fn borrow_permit(&self, caller: RunId, policy: &mut RunPolicy) -> StoreResult<bool> {
        let Some(limit) = &mut policy.concurrency else { return Ok(false) };
        let Some(caller) = schema::live_run(&self.read(), caller)? else { return Ok(false) };
        let lends = |run: &Run| {
            let policy = run.flow.as_ref().map(|flow| &flow.flow).filter(|it| it.is_workflow || it.is_ordered());
            let held = policy.and_then(|policy| policy.concurrency.as_ref()).filter(|_| !run.state.is_finished());
            held.is_some_and(|held| held.key.split(LENT_PERMIT).next() == Some(&limit.key))
        };
        let Some(lender) = Chains(&self.read()).with_ancestors(caller)?.into_iter().find(lends) else {
            return Ok(false);
        };
        *limit = Concurrency { key: format!("{}{LENT_PERMIT}{}", limit.key, lender.id), limit: 1 };
        Ok(true)
    }
}
