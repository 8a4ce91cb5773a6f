//! Postconditions of expiring keys. An `Idempotency-Key` returns its first reply and has no other effect, a `dedup` key
//! belongs to its run, and no key is removed early.

use std::collections::BTreeMap;

use campanile_model::{
    Command, ContentKey, Dedup, DedupMode, Idempotency, IdempotencyRow, Millis, Reply, Run, RunReply, WorkflowAction,
    limits,
};
use campanile_seam::knob;
use campanile_store::schema::{self, IDEM, TtlKeyKind};

use super::Step;

pub(super) fn check(step: &Step) {
    if let Some((namespace, Idempotency { key, fingerprint })) = idempotency_of(step.command) {
        let key = schema::namespaced_key(namespace, key);
        let ttl = ttl_of(step.command).unwrap_or(knob!(IdempotencyTtl, limits::IDEMPOTENCY_TTL));
        let expires_at = step.time.saturating_add(ttl);
        let row = IdempotencyRow {
            fingerprint: *fingerprint,
            expires_at,
            reply: step.reply.clone(),
            has_content_key: content_key_of(step.command).is_some(),
            is_held: false,
            breaker: Default::default(),
        };
        step.require_all([
            ("the reply is stored under the idempotency key", step.new_rows().get(IDEM, &key) == Some(row)),
            (
                "the namespace had capacity for the key",
                step.old_rows().bytes(IDEM, &key).is_some() || !is_full(step, namespace, None),
            ),
        ]);
    }
    // Steps take and free keys by rules of their own, several in one entry.
    step.new_runs().filter(|run| run.step().is_none()).for_each(|run| check_dedup_key(step, run));
    if let Reply::Deduplicated(earlier) = step.reply {
        check_deduplicated(step, earlier);
    }
    let removed = step.written.stored.removed(IDEM, &[]);
    match step.command {
        Command::ExpireKeys { before, max_keys } => {
            let rows = step.old_rows().rows::<IdempotencyRow>(IDEM, &[]).into_iter();
            let expired = rows.filter(|(_, row)| row.expires_at < step.time.min(*before));
            let expired: BTreeMap<&[u8], IdempotencyRow> = expired.collect();
            let is_held = |key: &&[u8]| {
                step.new_rows().get::<IdempotencyRow>(IDEM, key).is_some_and(|row| row.expires_at > step.time)
            };
            let held: Vec<&[u8]> = expired.keys().copied().filter(is_held).collect();
            let done = removed.len() + held.len();
            let is_in_use = |key: &&[u8]| {
                let is_idempotency_key = matches!(schema::ttl_key_kind(key), None | Some(TtlKeyKind::Content));
                is_idempotency_key && expired.get(key).is_some_and(|row| has_live_work(step, &row.reply))
            };
            step.require_all([
                (
                    "the expired keys are handled",
                    done == expired.len().min(*max_keys as usize) && step.reply_counts(done),
                ),
                ("only expired keys are removed", removed.iter().all(|key| expired.contains_key(key))),
                ("exactly the keys of live work stay", held.iter().all(is_in_use) && !removed.iter().any(is_in_use)),
            ]);
        }
        Command::DeleteNamespace { namespace, .. } | Command::FinishNamespace { namespace, .. } => {
            let are_own = removed.iter().all(|key| schema::parse_key_namespace(key) == Some(namespace));
            step.require_all([("only the namespace's own keys are removed", are_own)]);
        }
        _ => step.require_all([("no key is removed", removed.is_empty())]),
    }
}

/// Checks a command whose idempotency key is already stored. No other postcondition applies to it.
pub(super) fn check_repeated(step: &Step, row: &IdempotencyRow) {
    let is_same = idempotency_of(step.command)
        .is_some_and(|(_, idempotency)| idempotency.fingerprint == row.fingerprint)
        || content_key_of(step.command).is_some_and(|key| key.task == row.fingerprint);
    let names_run = matches!(row.reply, Reply::Run(_) | Reply::Delayed(..) | Reply::Deduplicated(_));
    let expected = if names_run { Reply::Repeated(Box::new(row.reply.clone())) } else { row.reply.clone() };
    let holds = is_same && *step.reply == expected && step.written.is_audit_only();
    step.require_all([("the command gets the stored reply and has no effect", holds)]);
}

/// Returns a command's namespace and `Idempotency-Key`.
pub(super) fn idempotency_of(command: &Command) -> Option<(&str, &Idempotency)> {
    let (namespace, idempotency) = match command {
        Command::PutTask(put) => (&put.task.namespace, &put.idempotency),
        Command::TriggerTask(trigger) => (&trigger.task.namespace, &trigger.idempotency),
        Command::StartRun(start) => (&start.namespace, &start.idempotency),
        Command::RetryRun(retry) => (&retry.namespace, &retry.idempotency),
        Command::StartBackfill(start) => (&start.task.namespace, &start.idempotency),
        Command::Workflow(command) => match &command.action {
            WorkflowAction::Retry(retry) => (&command.namespace, &retry.idempotency),
            _ => return None,
        },
        _ => return None,
    };
    Some((namespace, idempotency.as_ref()?))
}

/// Returns the life that a command asks for its `Idempotency-Key`.
pub(super) fn ttl_of(command: &Command) -> Option<Millis> {
    if let Command::StartRun(start) = command { start.options.as_ref()?.key_ttl } else { None }
}

/// Returns the row in use under the command's content key or idempotency key.
pub(super) fn stored_reply(step: &Step) -> Option<IdempotencyRow> {
    let (namespace, idempotency) = idempotency_of(step.command)?;
    let by_content =
        content_key_of(step.command).and_then(|key| row_in_use(step, &schema::content_key(namespace, key.key)));
    by_content.or_else(|| row_in_use(step, &schema::namespaced_key(namespace, &idempotency.key)))
}

fn content_key_of(command: &Command) -> Option<ContentKey> {
    if let Command::StartRun(start) = command { start.options.as_ref()?.content_key } else { None }
}

fn row_in_use(step: &Step, key: &[u8]) -> Option<IdempotencyRow> {
    let is_in_use =
        |row: &IdempotencyRow| (row.expires_at > step.time && !row.is_held) || has_live_work(step, &row.reply);
    step.old_rows().get(IDEM, key).filter(is_in_use)
}

/// Returns whether the run or the one-time task of a reply had not ended before the command.
fn has_live_work(step: &Step, reply: &Reply) -> bool {
    let is_live = |run| {
        step.before.delayed.contains_key(&run) || step.before.runs.get(&run).is_some_and(|it| !it.state.is_finished())
    };
    match reply {
        Reply::Run(started) | Reply::Delayed(started, _) => is_live(started.run),
        Reply::Task(written) => step.before.tasks.get(&written.id).is_some_and(|task| {
            task.one_shot && (task.next.is_some() || task.one_shot_run.is_some_and(|(_, run)| is_live(run)))
        }),
        _ => false,
    }
}

fn unexpired_row(step: &Step, key: &[u8]) -> Option<IdempotencyRow> {
    step.old_rows().get::<IdempotencyRow>(IDEM, key).filter(|row| row.expires_at > step.time)
}

/// Returns whether a namespace was at its limit for a kind of key. `None` means idempotency keys.
pub(super) fn is_full(step: &Step, namespace: &str, kind: Option<TtlKeyKind>) -> bool {
    let all = step.old_rows().keys(IDEM, &schema::namespaced_key(namespace, ""));
    let limit = match kind {
        Some(_) => knob!(RunKeys, limits::RUN_KEYS),
        None => knob!(IdempotencyKeys, limits::IDEMPOTENCY_KEYS),
    };
    let counts = |key: &&[u8]| schema::ttl_key_kind(key) == kind && !step.before.long_keys.contains(*key);
    all.into_iter().filter(counts).count() as u64 >= limit
}

fn check_dedup_key(step: &Step, run: &Run) {
    let key_of = |run: &Run| {
        let flow = run.flow.as_deref()?;
        let Dedup { key, ttl, mode } = flow.flow.dedup.as_ref()?;
        Some((schema::ttl_key(TtlKeyKind::Dedup, &flow.namespace, key), *ttl, *mode))
    };
    let Some((key, ttl, mode)) = key_of(run) else { return };
    // If several new runs share a key, the rows do not show what each one found.
    if step.new_runs().filter_map(key_of).filter(|(other, ..)| *other == key).count() > 1 {
        return;
    }
    let reply = Reply::Run(RunReply { run: run.id, occurrence: run.occurrence() });
    // A later trigger may extend the key's lifetime.
    let is_held = |row: IdempotencyRow| row.reply == reply && row.expires_at >= step.time.saturating_add(ttl);
    // The `ttl` counts from when the holder was due. The row has its lateness in place of a fingerprint.
    let is_taken = |row: &IdempotencyRow| {
        row.expires_at.saturating_sub(campanile_model::Millis(row.fingerprint as u64)) > run.due_at
    };
    // The retry of a job that was cancelled while it was delayed is delayed too, and starts like any such job.
    let is_retry = run.retry_of.is_some() && !step.before.delayed.contains_key(&run.id);
    let was_free = match unexpired_row(step, &key).filter(is_taken).map(|row| row.reply) {
        Some(Reply::Run(earlier)) => {
            match step.before.runs.get(&earlier.run).filter(|holder| !holder.state.is_finished()) {
                Some(earlier) => {
                    let successor = step.new_rows().ended_run(earlier.id).and_then(|earlier| earlier.replaced_by());
                    let has_begun = earlier.has_begun() || earlier.state != campanile_model::RunState::Pending;
                    mode == DedupMode::Replace && !is_retry && (has_begun || successor == Some(run.id))
                }
                None => is_retry || mode == DedupMode::Replace,
            }
        }
        _ => true,
    };
    // A run that the same command has cancelled has freed its key again.
    let has_ended = step.run(run.id).is_some_and(|run| run.state.is_finished());
    let holds_key = has_ended || step.new_rows().get(IDEM, &key).is_some_and(is_held);
    step.require_of_run(
        run,
        [("the dedup key was free or was handed over", was_free), ("the run holds its dedup key", holds_key)],
    );
}

fn check_deduplicated(step: &Step, earlier: &RunReply) {
    let Some((name, _)) = step.target_task() else { return };
    let task = step.find_task(&name);
    let namespace = &name.namespace;
    let Some(dedup) = task.and_then(|task| task.flow.as_ref()?.dedup.as_ref()) else {
        return step.require_all([("the task has a dedup key", false)]);
    };
    let rows = step.old_rows().rows::<IdempotencyRow>(IDEM, &schema::ttl_key(TtlKeyKind::Dedup, namespace, ""));
    let held = rows.into_iter().find(|(_, row)| row.reply == Reply::Run(earlier.clone()) && row.expires_at > step.time);
    let is_shared = |task: &campanile_model::TaskState| {
        let template = step.spec(task.id, task.version).and_then(|spec| spec.dedup.as_ref());
        task.one_shot || template.is_some_and(|dedup| dedup.key.contains("namespace"))
    };
    let holder = step.run(earlier.run).cloned().or_else(|| step.old_rows().ended_run(earlier.run));
    let owner = holder.and_then(|holder| step.task(holder.task));
    let is_own = task.zip(owner).is_none_or(|(task, owner)| is_shared(task) || owner.name == task.name);
    step.require_all([
        ("only a shared key stops the job of another task", is_own),
        ("under `replace`, the latest payload runs", dedup.mode != DedupMode::Replace),
    ]);
    let expiry_matches = held.as_ref().is_some_and(|(key, old)| {
        let until = if dedup.mode == DedupMode::Extend { step.time.saturating_add(dedup.ttl) } else { old.expires_at };
        step.new_rows().get::<IdempotencyRow>(IDEM, key).is_some_and(|row| row.expires_at == until)
    });
    step.require_all([(
        "the returned run holds the key for as long as the dedup mode requires",
        expiry_matches && step.written.runs.is_empty(),
    )]);
}
