//! Postconditions of namespaces: settings match the last command, quotas hold, and a deletion removes everything in the
//! namespace.

use campanile_model::{
    AttemptAction, Command, Counts, DEFAULT_NAMESPACE, Json, Namespace, NamespaceChange, NetworkRules, Origin, Reply,
    Run, TaskChange,
};
use campanile_store::schema::{self, IDEM, NAMES, Subspace};

use super::stored::RowView;
use super::{Step, access};

pub(super) fn check(step: &Step) {
    let old = step.old_rows();
    let new = step.new_rows();
    let settings = |state: RowView, name| {
        state.namespace(name).map(|row| (row.quota(), row.networks.as_deref().cloned().unwrap_or_default()))
    };
    let open = |name| settings(old, name).filter(|_| old.is_open(name));
    match (step.command, step.reply) {
        (Command::CreateNamespace { namespace }, Reply::Namespace(change)) => check_created(step, namespace, *change),
        (Command::DeleteNamespace { namespace, force, max_keys }, Reply::Namespace(change)) => {
            let may_delete =
                namespace != DEFAULT_NAMESPACE && old.namespace(namespace).is_some_and(|row| *force || is_empty(&row));
            step.require_all([("the namespace may be deleted", may_delete)]);
            check_deleted(step, namespace, *change, *max_keys);
        }
        (Command::FinishNamespace { namespace, max_keys }, Reply::Namespace(change)) => {
            match old.namespace(namespace).is_some_and(|row| row.closing) {
                true => check_deleted(step, namespace, *change, *max_keys),
                false => {
                    step.require_all([("a namespace that is not closing is unchanged", step.written.is_audit_only())])
                }
            }
        }
        (Command::SetQuota { namespace, quota }, _) => {
            let expected = open(namespace).map(|(_, networks)| (*quota, networks));
            step.require_all([(
                "the namespace has the requested quota",
                expected.is_some() && settings(new, namespace) == expected,
            )]);
        }
        (Command::SetNetworks { namespace, networks }, _) => {
            let expected = open(namespace).map(|(quota, _)| (quota, NetworkRules::clone(networks)));
            step.require_all([(
                "the namespace has the requested network rules",
                expected.is_some() && settings(new, namespace) == expected,
            )]);
        }
        (Command::PutTask(put), Reply::Task(reply)) if reply.change != TaskChange::Unchanged => {
            let is_accepted = reply.change != TaskChange::Created || old.is_open(&put.task.namespace);
            step.require_all([(
                "the namespace accepts the task and its payload",
                is_accepted && !is_too_long(old, &put.task.namespace, &put.spec.payload),
            )]);
        }
        (Command::StartRun(start), _) => {
            step.require_all([(
                "the payload is within the namespace's quota",
                !is_too_long(old, &start.namespace, &start.payload),
            )]);
        }
        (Command::RetryRun(retry), _) => {
            step.require_all([(
                "the payload is within the namespace's quota",
                !is_too_long(old, &retry.namespace, &retry.payload),
            )]);
        }
        _ => {}
    }
    check_quota(step);
}

pub(super) fn is_empty(row: &Namespace) -> bool {
    (row.counts.tasks, row.counts.live_runs) == (0, 0)
}

pub(super) fn is_too_long(state: RowView, namespace: &str, payload: &Option<Json>) -> bool {
    let allowed = state.namespace(namespace).and_then(|row| row.quota().payload_bytes);
    allowed.zip(payload.as_ref()).is_some_and(|(allowed, payload)| payload.len() > allowed as usize)
}

/// Checks that no new task or manual run exceeds the quota. Schedules, accepted events and delayed jobs fire
/// regardless, callbacks and missing successors get their tasks, and a workflow run may always have one step.
fn check_quota(step: &Step) {
    let follows_run = matches!(step.command, Command::Attempts { lines }
        if lines.iter().any(|item| item.action == AttemptAction::Follow));
    for task in step.written.tasks.iter().filter(|task| !step.before.tasks.contains_key(&task.id) && !follows_run) {
        let fits = |row: Namespace| row.quota().tasks.is_none_or(|limit| row.counts.tasks <= limit);
        step.require_all([(
            "the namespace is within its task quota",
            step.new_rows().namespace(&task.namespace).is_some_and(fits),
        )]);
    }
    let is_manual = |run: &&Run| {
        matches!(run.origin, Origin::Manual(_)) && run.details.submitted_at.is_none() && run.details.error.is_none()
    };
    let is_only_call = |run: &Run| {
        let journal = run.details.called_by.as_ref().and_then(|link| step.new_rows().journal(link.journal));
        journal.is_some_and(|journal| journal.open.len() == 1)
    };
    for run in step.new_runs().filter(is_manual).filter(|run| run.step().is_none() && !is_only_call(run)) {
        let row = step.task(run.task).and_then(|task| step.new_rows().namespace(&task.namespace));
        let fits = |row: Namespace| row.quota().live_runs.is_none_or(|limit| row.counts.live_runs <= limit);
        step.require_of_run(run, [("the namespace is within its live-run quota", row.is_some_and(fits))]);
    }
}

fn check_created(step: &Step, name: &str, change: NamespaceChange) {
    let old = step.old_rows().namespace(name);
    let new = step.new_rows().namespace(name);
    let is_new = |row: &Namespace| {
        let is_from_this_entry = row.place.is_some_and(|position| position.index() == step.index);
        is_from_this_entry && *row == Namespace { place: row.place, ..Namespace::new(step.time, Counts::default()) }
    };
    let holds = match old {
        Some(old) => change == NamespaceChange::Unchanged && !old.closing && new == Some(old),
        None => change == NamespaceChange::Created && new.as_ref().is_some_and(is_new),
    };
    step.require_all([("the namespace exists, and is new if the reply says so", holds)]);
}

fn check_deleted(step: &Step, name: &str, change: NamespaceChange, max_keys: u32) {
    let old = step.old_rows();
    let new = step.new_rows();
    let keys = |state: RowView| state.keys(IDEM, &schema::namespaced_key(name, "")).len();
    let exceeds_batch = keys(old).max(old.count(Subspace::Worker, name)) > max_keys as usize;
    if exceeds_batch || old.namespace(name).is_some_and(|row| !is_empty(&row)) {
        let is_closed = change == NamespaceChange::Closing && new.namespace(name).is_some_and(|row| row.closing);
        return step.require_all([("the namespace is closing, and remains until it is empty", is_closed)]);
    }
    let kinds = [Subspace::Queue, Subspace::Worker, Subspace::Claim, Subspace::Secret];
    let is_own = |key: &[u8]| schema::parse_subspace_key(key).is_some_and(|(namespace, _)| namespace == name);
    let mut tokens = access::tokens(old);
    tokens.iter_mut().for_each(|token| token.grants.retain(|grant| grant.namespace.as_deref() != Some(name)));
    step.require_all([
        ("the namespace is deleted", change == NamespaceChange::Deleted && new.namespace(name).is_none()),
        ("none of the namespace's rows remain", keys(new) == 0 && kinds.iter().all(|kind| new.count(*kind, name) == 0)),
        ("no row of another namespace is removed", step.written.stored.removed(NAMES, &[]).into_iter().all(is_own)),
        ("tokens lose their grants in the namespace, and keep all others", access::tokens(new) == tokens),
    ]);
}
