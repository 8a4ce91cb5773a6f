//! Keys that count for a time: an `Idempotency-Key` brings its first answer again and nothing else, a `dedup` key is its run's, and
//! none goes before its time.

use campanile_model::{Command, Dedup, DedupMode, Idempotency, IdempotencyRow, Reply, Run, RunReply, limits};
use campanile_seam::bound;
use campanile_store::keys::{self, IDEM, Kept};

use super::Step;
use super::stored::PARTITION;

pub(super) fn judge(step: &Step) {
    if let Some((namespace, Idempotency { key, fingerprint })) = asked(step.command) {
        let key = keys::named(PARTITION, namespace, key);
        let expires_at = step.time.saturating_add(bound!(IdempotencyTtl, limits::IDEMPOTENCY_TTL));
        let row = IdempotencyRow { fingerprint: *fingerprint, expires_at, reply: step.reply.clone() };
        step.hold_all([
            ("its answer is remembered", step.is().get(IDEM, &key) == Some(row)),
            ("there was room for its key", step.was().bytes(IDEM, &key).is_some() || !is_full(step, namespace, None)),
        ]);
    }
    step.new_runs().for_each(|run| takes_its_key(step, run));
    if let Reply::Deduplicated(earlier) = step.reply {
        deduplicated(step, earlier);
    }
    let removed = step.written.stored.removed(IDEM, &[]);
    match step.command {
        Command::ExpireKeys { before, max_keys } => {
            let rows = step.was().rows::<IdempotencyRow>(IDEM, &[]).into_iter();
            let over = rows.filter(|(_, row)| row.expires_at < step.time.min(*before));
            let over: Vec<&[u8]> = over.map(|(key, _)| key).collect();
            let are_all = removed.len() == over.len().min(*max_keys as usize) && step.counts(removed.len());
            step.hold_all([(
                "just the keys go that have run out",
                are_all && removed.iter().all(|it| over.contains(it)),
            )]);
        }
        Command::DeleteNamespace { namespace, .. } | Command::FinishNamespace { namespace, .. } => {
            let are_its = removed.iter().all(|key| keys::namespace_of(key) == Some(namespace));
            step.hold_all([("only its own keys go", are_its)]);
        }
        _ => step.hold_all([("no key goes", removed.is_empty())]),
    }
}

/// All there is to say of a command whose key is remembered.
pub(super) fn repeated(step: &Step, row: &IdempotencyRow) {
    let is_same = asked(step.command).is_some_and(|(_, asked)| asked.fingerprint == row.fingerprint);
    let is_answered = is_same && *step.reply == row.reply && step.written.is_nothing_but_audit();
    step.hold_all([("it is answered as before, and not done again", is_answered)]);
}

/// The `Idempotency-Key` of a command, and its namespace.
pub(super) fn asked(command: &Command) -> Option<(&str, &Idempotency)> {
    let (namespace, idempotency) = match command {
        Command::PutTask(put) => (&put.task.namespace, &put.idempotency),
        Command::TriggerTask(trigger) => (&trigger.task.namespace, &trigger.idempotency),
        Command::StartRun(start) => (&start.namespace, &start.idempotency),
        Command::RetryRun(retry) => (&retry.namespace, &retry.idempotency),
        _ => return None,
    };
    Some((namespace, idempotency.as_ref()?))
}

/// What is remembered under that key.
pub(super) fn answered_before(step: &Step) -> Option<IdempotencyRow> {
    let (namespace, asked) = asked(step.command)?;
    valid(step, &keys::named(PARTITION, namespace, &asked.key))
}

fn valid(step: &Step, key: &[u8]) -> Option<IdempotencyRow> {
    step.was().get::<IdempotencyRow>(IDEM, key).filter(|row| row.expires_at > step.time)
}

/// Whether a namespace had as many keys of a kind as it may have. Those of requests are of none.
pub(super) fn is_full(step: &Step, namespace: &str, kind: Option<Kept>) -> bool {
    let all = step.was().keys(IDEM, &keys::named(PARTITION, namespace, ""));
    let most = match kind {
        Some(_) => bound!(RunKeys, limits::RUN_KEYS),
        None => bound!(IdempotencyKeys, limits::IDEMPOTENCY_KEYS),
    };
    all.into_iter().filter(|key| keys::kept_kind(key) == kind).count() as u64 >= most
}

fn takes_its_key(step: &Step, run: &Run) {
    let key_of = |run: &Run| {
        let flow = run.flow.as_deref()?;
        let Dedup { key, ttl, mode } = flow.flow.dedup.as_ref()?;
        Some((keys::kept(PARTITION, Kept::Dedup, &flow.namespace, key), *ttl, *mode))
    };
    let Some((key, ttl, mode)) = key_of(run) else { return };
    // Of several, rows do not tell what each has found.
    if step.new_runs().filter_map(key_of).filter(|(other, ..)| *other == key).count() > 1 {
        return;
    }
    let reply = Reply::Run(RunReply { run: run.id, occurrence: run.occurrence() });
    // Who comes after it may make the time longer.
    let has_it = |row: IdempotencyRow| row.reply == reply && row.expires_at >= step.time.saturating_add(ttl);
    let was_free = match valid(step, &key).map(|row| row.reply) {
        Some(Reply::Run(earlier)) => match step.before.runs.get(&earlier.run).filter(|it| !it.state.is_finished()) {
            Some(earlier) => {
                let successor = step.is().ended(earlier.id).and_then(|earlier| earlier.replaced_by());
                mode == DedupMode::Replace && !earlier.has_begun() && successor == Some(run.id)
            }
            None => run.retry_of.is_some(),
        },
        _ => true,
    };
    let has_its_key = step.is().get(IDEM, &key).is_some_and(has_it);
    step.hold_of(run, [("its dedup key was free, or was left to it", was_free), ("it has its dedup key", has_its_key)]);
}

fn deduplicated(step: &Step, earlier: &RunReply) {
    let Some((name, _)) = step.task_meant() else { return };
    let (task, namespace) = (step.named(&name), &name.namespace);
    let Some(dedup) = task.and_then(|task| task.flow.as_ref()?.dedup.as_ref()) else {
        return step.hold_all([("its task has a dedup key", false)]);
    };
    let rows = step.was().rows::<IdempotencyRow>(IDEM, &keys::kept(PARTITION, Kept::Dedup, namespace, ""));
    let taken =
        rows.into_iter().find(|(_, row)| row.reply == Reply::Run(earlier.clone()) && row.expires_at > step.time);
    let lasts = taken.as_ref().is_some_and(|(key, was)| {
        let until = if dedup.mode == DedupMode::Extend { step.time.saturating_add(dedup.ttl) } else { was.expires_at };
        step.is().get::<IdempotencyRow>(IDEM, key).is_some_and(|row| row.expires_at == until)
    });
    step.hold_all([("that run has the key, for as long as the mode says", lasts && step.written.runs.is_empty())]);
}
