//! A namespace is what was last said of it, has no more than its quota allows, and takes all that is its own with it.

use campanile_model::{
    Command, Counts, DEFAULT_NAMESPACE, Json, Namespace, NamespaceChange, NetworkRules, Origin, Reply, TaskChange,
};
use campanile_store::keys::{self, Beside, IDEM, NAMES};

use super::stored::{PARTITION, State};
use super::{Step, access};

pub(super) fn judge(step: &Step) {
    let (was, is) = (step.was(), step.is());
    let said = |state: State, name| {
        state.namespace(name).map(|row| (row.quota(), row.networks.as_deref().cloned().unwrap_or_default()))
    };
    let open = |name| said(was, name).filter(|_| was.is_open(name));
    match (step.command, step.reply) {
        (Command::CreateNamespace { namespace }, Reply::Namespace(change)) => created(step, namespace, *change),
        (Command::DeleteNamespace { namespace, force, max_keys }, Reply::Namespace(change)) => {
            let may_go =
                namespace != DEFAULT_NAMESPACE && was.namespace(namespace).is_some_and(|it| *force || is_empty(&it));
            step.hold_all([("it may go", may_go)]);
            closed(step, namespace, *change, *max_keys);
        }
        (Command::FinishNamespace { namespace, max_keys }, Reply::Namespace(change)) => {
            match was.namespace(namespace).is_some_and(|row| row.closing) {
                true => closed(step, namespace, *change, *max_keys),
                false => step.hold_all([("it is left alone", step.written.is_nothing_but_audit())]),
            }
        }
        (Command::SetQuota { namespace, quota }, _) => {
            let wanted = open(namespace).map(|(_, networks)| (*quota, networks));
            step.hold_all([("it has that quota", wanted.is_some() && said(is, namespace) == wanted)]);
        }
        (Command::SetNetworks { namespace, networks }, _) => {
            let wanted = open(namespace).map(|(quota, _)| (quota, NetworkRules::clone(networks)));
            step.hold_all([("it has those rules", wanted.is_some() && said(is, namespace) == wanted)]);
        }
        (Command::PutTask(put), Reply::Task(reply)) if reply.change != TaskChange::Unchanged => {
            let has_room = reply.change != TaskChange::Created || was.is_open(&put.task.namespace);
            step.hold_all([(
                "its namespace takes it",
                has_room && !is_too_long(was, &put.task.namespace, &put.spec.payload),
            )]);
        }
        (Command::StartRun(start), _) => {
            step.hold_all([("its namespace takes its payload", !is_too_long(was, &start.namespace, &start.payload))]);
        }
        (Command::RetryRun(retry), _) => {
            step.hold_all([("its namespace takes its payload", !is_too_long(was, &retry.namespace, &retry.payload))]);
        }
        _ => {}
    }
    within_quota(step);
}

pub(super) fn is_empty(row: &Namespace) -> bool {
    (row.counts.tasks, row.counts.live_runs) == (0, 0)
}

pub(super) fn is_too_long(state: State, namespace: &str, payload: &Option<Json>) -> bool {
    let allowed = state.namespace(namespace).and_then(|row| row.quota().payload_bytes);
    allowed.zip(payload.as_ref()).is_some_and(|(allowed, payload)| payload.len() > allowed as usize)
}

/// No task comes beyond the quota, and no run by hand. What is due fires all the same.
fn within_quota(step: &Step) {
    for task in step.written.tasks.iter().filter(|task| !step.before.tasks.contains_key(&task.id)) {
        let fits = |row: Namespace| row.quota().tasks.is_none_or(|most| row.counts.tasks <= most);
        step.hold_all([("there is room for its tasks", step.is().namespace(&task.namespace).is_some_and(fits))]);
    }
    for run in step.new_runs().filter(|run| run.origin != Origin::Schedule) {
        let row = step.task(run.task).and_then(|task| step.is().namespace(&task.namespace));
        let fits = |row: Namespace| row.quota().live_runs.is_none_or(|most| row.counts.live_runs <= most);
        step.hold_of(run, [("there is room for it", row.is_some_and(fits))]);
    }
}

fn created(step: &Step, name: &str, change: NamespaceChange) {
    let (was, is) = (step.was().namespace(name), step.is().namespace(name));
    let is_new = |row: &Namespace| {
        let is_here = row.place.is_some_and(|place| place.index() == step.index);
        is_here && *row == Namespace { place: row.place, ..Namespace::new(step.time, Counts::default()) }
    };
    let is_so = match was {
        Some(was) => change == NamespaceChange::Unchanged && !was.closing && is == Some(was),
        None => change == NamespaceChange::Created && is.as_ref().is_some_and(is_new),
    };
    step.hold_all([("it is there, and new if it says so", is_so)]);
}

fn closed(step: &Step, name: &str, change: NamespaceChange, max_keys: u32) {
    let (was, is) = (step.was(), step.is());
    let keys = |state: State| state.keys(IDEM, &keys::named(PARTITION, name, "")).len();
    let is_much = keys(was).max(was.count(Beside::Worker, name)) > max_keys as usize;
    if is_much || was.namespace(name).is_some_and(|row| !is_empty(&row)) {
        let is_closed = change == NamespaceChange::Closing && is.namespace(name).is_some_and(|row| row.closing);
        return step.hold_all([("it is closed, and stays until it is empty", is_closed)]);
    }
    let kinds = [Beside::Queue, Beside::Worker, Beside::Claim, Beside::Secret];
    let is_its = |key: &[u8]| keys::read_beside(key).is_some_and(|(namespace, _)| namespace == name);
    let mut tokens = access::tokens(was);
    tokens.iter_mut().for_each(|token| token.grants.retain(|grant| grant.namespace.as_deref() != Some(name)));
    step.hold_all([
        ("it is gone", change == NamespaceChange::Deleted && is.namespace(name).is_none()),
        ("nothing of it is left", keys(is) == 0 && kinds.iter().all(|kind| is.count(*kind, name) == 0)),
        ("nothing of others has gone", step.written.stored.removed(NAMES, &[]).into_iter().all(is_its)),
        ("nobody has a role in it, and all have their others", access::tokens(is) == tokens),
    ]);
}
