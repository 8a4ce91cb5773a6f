//! Stores task definitions, singly or in batches, and builds the responses with their warnings.

use std::collections::BTreeSet;

use campanile_model::api::{Change, NextView, TaskWritten, Warning};
use campanile_model::{
    Code, Command, Idempotency, Millis, Next, PreparedPut, PutMode, PutTask, Rejection, Reply, RunContext, TaskId,
    TaskName, TaskReply, TaskSpec, TaskState, TaskStatus, Timestamp, limits,
};
use campanile_store::View;
use campanile_timer::Plan;
use futures::future::join_all;

use super::new_text::needs_stored_version;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, find_task, op};
use crate::definition::plan_cache::PlanCache;
use crate::definition::{self, Definition, PastInstants};
use crate::error::unexpected_reply;
use crate::policy::occurrence::rearm_item;
use crate::policy::zone_data;

/// The most tasks or jobs of a batch in one proposal, and the approximate limit on their size.
pub(super) const CHUNK_ITEMS: usize = 500;
pub(super) const CHUNK_BYTES: usize = 1 << 20;

/// A request to store a definition. Only validation can build a [`Definition`].
pub struct PutRequest {
    /// An empty name lets the cluster assign an id.
    pub task: TaskName,
    pub definition: Definition,
    pub mode: PutMode,
    pub idempotency: Option<Idempotency>,
    /// The caller's trace context.
    pub trace: Option<String>,
    /// The earlier version that the definition was read from.
    pub rollback_of: Option<u32>,
}

/// What a batch does with its tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BatchMode {
    /// Rejects a task whose name is taken.
    #[default]
    Create,
    /// Creates or updates each task.
    Upsert,
    /// Reports what `Upsert` would do, and changes nothing.
    DryRun,
}

/// A command, with what its response needs.
pub(super) struct Put {
    pub command: PutTask,
    pub warnings: Vec<Warning>,
    pub past: PastInstants,
}

impl Put {
    pub fn new(request: PutRequest, now: Timestamp) -> Self {
        let PutRequest { task, mut definition, mode, idempotency, trace, rollback_of } = request;
        let warnings = std::mem::take(&mut definition.warnings);
        let begins = definition.initial_status;
        let prepared = definition.decided_until.map(PreparedPut::restored);
        let mut spec = definition.into_spec();
        spec.carried = trace.map(|trace| Box::new(RunContext { trace: Some(trace), ..RunContext::default() }));
        let past = PastInstants::of(&spec, now);
        Self {
            command: PutTask { task, spec, mode, begins, idempotency, prepared, author: None, rollback_of },
            warnings,
            past,
        }
    }
}

/// One task of a batch, with its idempotency key, or the reason why it could not be read.
pub type BatchItem = Result<(Definition, Option<Idempotency>), Rejection>;

impl Service {
    /// Returns the cluster's feature level, which decides the defaults of a definition.
    pub fn level(&self) -> campanile_model::Level {
        self.replica.levels().current()
    }

    /// Creates a task or gives it a new version, as the request's mode allows.
    pub async fn put_task(&self, by: &Principal, request: PutRequest) -> ServiceResult<TaskWritten> {
        self.authorize(&op::PUT_TASK, by, Some(&request.task.namespace)).await?;
        self.put_after(by, Vec::new(), request).await
    }

    /// Like [`Self::put_task`], within an operation that has been authorized. See [`Self::write_after`] for `earlier`.
    pub(super) async fn put_after(
        &self,
        by: &Principal,
        earlier: Vec<Command>,
        mut request: PutRequest,
    ) -> ServiceResult<TaskWritten> {
        self.check_task_name(&request).await?;
        if needs_stored_version(by, &request.task.namespace, &request.definition) {
            self.barrier(Consistency::Linearizable).await?;
            self.check_new_text(by, &request.task, &request.definition)?;
        }
        self.take_copies_out_of_sets(vec![(request.task.clone(), &mut request.definition)]).await?;
        self.wait_for_name(&request.task).await;
        let now = self.clock.now();
        let Put { command, warnings, past } = Put::new(request, now);
        let task = command.task.clone();
        let spec = command.spec.clone();
        self.check_schedule(&task.namespace, &spec).await?;
        let reply = expect_task(self.write_after(by, earlier, Command::PutTask(Box::new(command))).await?)?;

        let past = past.warnings(&reply);
        let unmatched = self.selector_warnings(&task.namespace, &[&spec]).await;
        let mut result = self.advised_response(&task, reply, Some(&spec)).await;
        if !spec.calendars().is_empty() {
            self.show_next_firings(vec![&mut result]).await;
        }
        result.warnings.extend(warnings);
        result.warnings.extend(unmatched.into_iter().flatten());
        result.warnings.extend(self.reference_warnings(&task.namespace, &[&spec], &BTreeSet::new()).await.concat());
        if spec.backs_up() {
            result.warnings.extend(self.backup_callers(&result));
        }
        if result.change != Change::Unchanged {
            result.warnings.extend(past);
        }
        if (result.change, result.state) == (Change::Updated, TaskStatus::Finished) {
            result.warnings.extend(definition::spent_delays(&spec, now));
        }
        Ok(result)
    }

    /// Takes a definition that was read back from one task out of that task's set, if it is written as another. The
    /// set's next prune would delete it.
    async fn take_copies_out_of_sets(&self, mut read_back: Vec<(TaskName, &mut Definition)>) -> ServiceResult<()> {
        read_back.retain(|(_, definition)| definition.id.is_some() && definition.is_in_set());
        if !read_back.is_empty() {
            self.barrier(Consistency::Linearizable).await?;
        }
        for (name, definition) in read_back {
            if self.view().find_task(&name)?.map(|task| task.id) != definition.id {
                definition.leave_set();
            }
        }
        Ok(())
    }

    /// Checks that the request names a valid task, and the same task as its definition. An id must already exist.
    async fn check_task_name(&self, PutRequest { task, definition, .. }: &PutRequest) -> ServiceResult<()> {
        let differs = |field: &str| {
            let message = format!("the {field} in the body differs from the {field} in the path");
            Err(ServiceError::field(Code::InvalidField, field, message))
        };
        if definition.name.as_ref().is_some_and(|name| *name != task.name) {
            return differs("name");
        }
        match task.name.parse::<TaskId>() {
            Ok(id) if definition.id.is_some_and(|own| own != id) => differs("id"),
            Ok(_) => {
                self.barrier(Consistency::Linearizable).await?;
                find_task(&self.view(), task).map(drop).map_err(|mut error| {
                    if error.0.code == Code::TaskNotFound {
                        error.0.message.push_str("; it cannot name a new task either: it has the form of an id");
                    }
                    error
                })
            }
            Err(_) if task.name.is_empty() => Ok(()),
            Err(_) => Ok(definition::check_name(&task.name)?),
        }
    }

    /// Writes many tasks, and returns a result for each, in order. An invalid item never fails the others.
    pub async fn create_tasks(
        &self,
        by: &Principal,
        namespace: &str,
        mut items: Vec<BatchItem>,
        batch_mode: BatchMode,
        trace: Option<String>,
    ) -> ServiceResult<Vec<Result<TaskWritten, Rejection>>> {
        self.authorize(&op::CREATE_BATCH, by, Some(namespace)).await?;
        if items.len() > limits::BATCH_TASKS {
            return Err(batch_too_long());
        }
        let name_of = |definition: &Definition| TaskName {
            namespace: namespace.to_owned(),
            name: definition.name.clone().unwrap_or_default(),
        };
        let read_back = items.iter_mut().flatten().filter(|(definition, _)| definition.id.is_some());
        self.take_copies_out_of_sets(read_back.map(|(definition, _)| (name_of(definition), definition)).collect())
            .await?;
        if items.iter().flatten().any(|(definition, _)| needs_stored_version(by, namespace, definition)) {
            self.barrier(Consistency::Linearizable).await?;
        }
        let now = self.clock.now();
        let to_put = |(definition, idempotency): (Definition, _)| {
            definition.name.as_deref().map_or(Ok(()), definition::check_name)?;
            let task = name_of(&definition);
            self.check_new_text(by, &task, &definition).map_err(|error| error.0)?;
            let mode = if batch_mode == BatchMode::Create { PutMode::Create } else { PutMode::Upsert };
            Ok(Put::new(
                PutRequest { task, definition, mode, idempotency, trace: trace.clone(), rollback_of: None },
                now,
            ))
        };
        let names: BTreeSet<String> =
            items.iter().flatten().filter_map(|(definition, _)| definition.name.clone()).collect();
        if batch_mode == BatchMode::DryRun {
            let puts = items.into_iter().map(|item| item.and_then(to_put)).collect();
            return self.dry_run(by, namespace, puts, &names).await;
        }
        // An oversized item gets a chunk of its own.
        let mut chunks = Vec::<Vec<_>>::new();
        let mut bytes = 0;
        for item in items {
            let size = item.as_ref().map_or(0, |(definition, _)| definition.bytes);
            bytes += size;
            match chunks.last_mut() {
                Some(chunk) if chunk.len() < CHUNK_ITEMS && bytes <= CHUNK_BYTES => chunk.push(item.and_then(to_put)),
                _ => {
                    bytes = size;
                    chunks.push(vec![item.and_then(to_put)]);
                }
            }
        }
        // Commit the chunks concurrently, so that they share log entries and fsyncs.
        let results = join_all(chunks.into_iter().map(|chunk| self.create_chunk(by, namespace, chunk, &names))).await;
        Ok(results.into_iter().flatten().collect())
    }

    /// Proposes one chunk of a batch. If the whole proposal fails, each of its items fails with that error.
    async fn create_chunk(
        &self,
        by: &Principal,
        namespace: &str,
        chunk: Vec<Result<Put, Rejection>>,
        names: &BTreeSet<String>,
    ) -> Vec<Result<TaskWritten, Rejection>> {
        let specs: Vec<&TaskSpec> = chunk.iter().flatten().map(|put| &put.command.spec).collect();
        let mut unmatched = self.selector_warnings(namespace, &specs).await.into_iter();
        let mut unmet = self.reference_warnings(namespace, &specs, names).await.into_iter();
        let uses_calendars = specs.iter().any(|spec| !spec.calendars().is_empty());
        let mut commands = Vec::with_capacity(chunk.len());
        let mut take_command = |Put { command, warnings, past }| {
            let task = command.task.clone();
            let backs_up = command.spec.backs_up();
            commands.push(Command::PutTask(Box::new(command)));
            (task, warnings, past, backs_up)
        };
        let items: Vec<_> = chunk.into_iter().map(|item| item.map(&mut take_command)).collect();
        let replies = if commands.is_empty() { Ok(Vec::new()) } else { self.write_all(by, commands).await };
        let mut replies = replies.map(Vec::into_iter);
        let mut respond = |(task, mut warnings, past, backs_up): (TaskName, Vec<Warning>, PastInstants, bool)| {
            let reply = replies.as_mut().map_err(|error| error.0.clone())?.next();
            warnings.extend(unmatched.next().flatten());
            warnings.extend(unmet.next().unwrap_or_default());
            let reply = reply.ok_or_else(|| Rejection::new(Code::Internal, "the log returned too few replies"))?;
            let reply = expect_task(reply).map_err(|error| error.0)?;
            warnings.extend(past.warnings(&reply));
            let written = write_response(&task, reply);
            warnings.extend(backs_up.then(|| self.backup_callers(&written)).flatten());
            Ok(TaskWritten { warnings, ..written })
        };
        let mut results: Vec<_> = items.into_iter().map(|item| item.and_then(&mut respond)).collect();
        if uses_calendars {
            let written = results.iter_mut().flatten().collect();
            self.show_next_firings(written).await;
        }
        results
    }

    /// Replaces each task's next occurrence with the first that its calendars allow. The writes are committed, so a
    /// failed read only leaves the responses as they are.
    async fn show_next_firings(&self, written: Vec<&mut TaskWritten>) {
        let _ = self.barrier(Consistency::Linearizable).await;
        let view = self.view();
        for written in written {
            if let Ok(Some(task)) = view.task(written.id)
                && let Ok(compiled) = self.plans.get(&view, &task)
                && compiled.plan.calendar_change().is_some()
            {
                written.next = next_firing(&self.plans, &view, &task).map(NextView::from);
            }
        }
    }

    /// Like [`Self::show_next_firings`], for a task whose definition the request does not have.
    pub(super) async fn with_next_firing(&self, mut written: TaskWritten) -> TaskWritten {
        if self.view().calendar_change(&written.namespace).is_ok_and(|change| change != Default::default()) {
            self.show_next_firings(vec![&mut written]).await;
        }
        written
    }

    /// Builds the response to a change of a task, with advice on its consequences.
    pub(super) async fn advised_response(
        &self,
        task: &TaskName,
        reply: TaskReply,
        spec: Option<&TaskSpec>,
    ) -> TaskWritten {
        let advice = self.advise(&task.namespace, &reply, spec).await;
        let response = write_response(task, reply);
        TaskWritten { warnings: advice.warnings, fired: advice.fired, live_runs: advice.live_runs, ..response }
    }
}

/// Returns the next occurrence of a task that its calendars do not exclude.
pub(super) fn next_firing(plans: &PlanCache, view: &View, task: &TaskState) -> Option<Next> {
    plans.get(view, task).map_or(task.next, |compiled| compiled.plan.next_firing(undecided_after(task, &compiled.plan)))
}

/// Returns the instant after which a task's remaining occurrences lie.
pub(super) fn undecided_after(task: &TaskState, plan: &Plan) -> Timestamp {
    let next = rearm_item(task, plan).map_or(task.next, |item| item.next);
    let next = zone_data::moved(task, plan, None).or(next);
    next.map_or(Timestamp::LAST, |next| next.scheduled_at.saturating_sub(Millis(1)))
}

pub fn batch_too_long() -> ServiceError {
    ServiceError::new(Code::LimitExceeded, format!("the batch has more than {} lines", limits::BATCH_TASKS))
}

pub(super) fn write_response(task: &TaskName, reply: TaskReply) -> TaskWritten {
    TaskWritten {
        id: reply.id,
        namespace: task.namespace.clone(),
        name: if task.name.is_empty() { reply.id.to_string() } else { task.name.clone() },
        version: reply.version,
        state: reply.status,
        change: reply.change.into(),
        next: reply.next.map(NextView::from),
        warnings: Vec::new(),
        fired: None,
        live_runs: Vec::new(),
    }
}

pub(super) fn expect_task(reply: Reply) -> ServiceResult<TaskReply> {
    match reply {
        Reply::Task(reply) => Ok(reply),
        Reply::Rejected(rejection) => Err(rejection.into()),
        other => Err(unexpected_reply(&other, "a write of a task")),
    }
}
