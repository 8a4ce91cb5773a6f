//! Postconditions of the audit log. It gets one row for each change or rejection of a caller (P15), and loses only rows
//! that are too old or over its size limit.

use std::collections::BTreeMap;

use campanile_model::{
    Actor, AuditRow, Code, Command, NamespaceChange, Reply, Right, Stored, TaskChange, TaskId, Timestamp, limits,
};
use campanile_store::schema::{self, NAMES, Subspace};

use super::stored::{JOURNALS, prefix_of};
use super::{Step, access};

pub(super) fn check(step: &Step) {
    let prefix = prefix_of(Subspace::Audit);
    let rows = step.written.stored.with_prefix(NAMES, &prefix);
    let new: Vec<(&[u8], AuditRow)> =
        rows.filter_map(|(key, _)| Some((key, step.new_rows().get(NAMES, key)?))).collect();
    let expected = match step.command {
        Command::Audit { rows } => {
            step.require_all([("the reply counts every row", step.reply_counts(rows.len()))]);
            rows.clone()
        }
        _ if is_repeated_signal(step, new.is_empty()) => Vec::new(),
        _ => expected_row(step).into_iter().flat_map(|row| with_secrets_used(step, row)).collect(),
    };
    let is_expected = |((key, row), expected): (&(&[u8], AuditRow), &AuditRow)| {
        schema::parse_audit_time(key) == Some(step.time) && *row == with_names(step, expected.clone())
    };
    let is_complete = new.len() == expected.len() && new.iter().zip(&expected).all(is_expected);
    step.require(is_complete, || format!("the audit log got {new:?}, expected {expected:?}"));
    let removed = step.written.stored.removed(NAMES, &prefix);
    match step.command {
        Command::TrimAudit { before, kept: capacity, max_rows } => {
            check_trim(step, &removed, *before, *capacity as usize, *max_rows)
        }
        _ => step.require_all([("no audit row is removed", removed.is_empty())]),
    }
}

/// Returns whether a step already had the command's signal. A retry may have kept it from the earlier run, which the
/// tracked rows do not show. A function takes several signals of one name, and each new one changes its journal.
fn is_repeated_signal(step: &Step, is_unaudited: bool) -> bool {
    let Some(signal) = super::accepted_signal(step.command, step.reply) else { return false };
    if step.written.stored.with_prefix(JOURNALS, &[]).next().is_some() {
        return false;
    }
    let run = step.run(signal.0).cloned().or_else(|| step.old_rows().ended_run(signal.0));
    step.before.signalled.contains(&signal) || (is_unaudited && run.is_some_and(|run| run.retry_of.is_some()))
}

/// Returns `row`, followed by a row for each secret that the written task names.
fn with_secrets_used(step: &Step, row: AuditRow) -> Vec<AuditRow> {
    let mut rows = vec![row.clone()];
    if let (Command::PutTask(put), Some(_)) = (step.command, row.version) {
        let used = |secret| AuditRow { did: "use_secret".into(), to: format!("{secret} ({})", row.to), ..row.clone() };
        rows.extend(put.spec.named_secrets().into_iter().map(used));
    }
    rows
}

/// Returns the audit row that the command itself must produce, if any.
fn expected_row(step: &Step) -> Option<AuditRow> {
    let by = step.actor.filter(|by| by.name != "cluster")?;
    let action = step.command.audit_action().filter(|action| action.right != Right::Work)?;
    let (task, refused) = match step.reply {
        Reply::Rejected(rejection) if rejection.code == Code::Conflict => return None,
        Reply::Rejected(rejection) => (None, Some(rejection.code)),
        _ if super::keys::stored_reply(step).is_some() => return None,
        Reply::Task(reply) if reply.change == TaskChange::Unchanged => return None,
        Reply::Namespace(NamespaceChange::Unchanged) | Reply::Stored(Stored::Unchanged) => return None,
        Reply::Namespace(_) if matches!(step.command, Command::FinishNamespace { .. }) => return None,
        Reply::Lines { done: 0 } if matches!(step.command, Command::PutCalendar { .. }) => return None,
        _ if matches!(step.command, Command::CancelBackfill { task, id } if !step.before.is_backfill_running(task, *id)) =>
        {
            return None;
        }
        Reply::Task(reply) => (Some(reply), None),
        _ => (None, None),
    };
    let truncate = |name: &str, max_bytes| name[..name.floor_char_boundary(max_bytes)].to_owned();
    let created_id = task.filter(|_| action.to.is_empty()).map(|task| task.id.to_string());
    Some(AuditRow {
        by: by.clone(),
        did: action.did.to_owned(),
        namespace: action.namespace.map(|name| truncate(name, limits::NAMESPACE_BYTES)),
        to: created_id.unwrap_or_else(|| truncate(&action.to, limits::NAME_BYTES)),
        version: task.map(|task| task.version),
        refused,
        count: 1,
    })
}

/// Adds the name of a task that was addressed by id, and the creator of the caller's token.
fn with_names(step: &Step, mut row: AuditRow) -> AuditRow {
    // A request that was rejected before it reached the log has its route as the action.
    let is_of_task = row.did.ends_with("_task") || row.did.contains("/tasks/") || row.did == "cancel_runs";
    let task = row.to.parse::<TaskId>().ok().filter(|_| is_of_task).and_then(|id| step.task(id));
    if let Some(task) = task.filter(|task| Some(&task.namespace) == row.namespace.as_ref() && !task.name.is_empty()) {
        row.to = format!("{} ({})", task.name, task.id);
    }
    let Actor { name, groups, .. } = &mut row.by;
    match name.strip_prefix("token:").map(|name| access::token(step.new_rows(), name)) {
        Some(Some(token)) => groups.extend(token.maker().map(str::to_owned)),
        Some(None) => groups.push("token:".to_owned()),
        None => {}
    }
    row
}

/// Checks that a trim removes expired rows. Over capacity, it removes the oldest rows of the largest bucket, down to an
/// equal share.
fn check_trim(step: &Step, removed: &[&[u8]], before: Timestamp, capacity: usize, max_rows: u32) {
    let all: Vec<(&[u8], AuditRow)> = step.old_rows().rows(NAMES, &prefix_of(Subspace::Audit));
    let mut buckets: BTreeMap<u64, Vec<&[u8]>> = BTreeMap::new();
    all.iter().for_each(|(key, row)| buckets.entry(row.by.audit_bucket()).or_default().push(key));
    let matches_removed = |rows: &[&[u8]], too_many: usize| {
        let old = rows.iter().filter(|key| schema::parse_audit_time(key) < Some(before)).count();
        rows.get(..old.max(too_many).min(max_rows as usize)) == Some(removed)
    };
    let largest = buckets.values().map(Vec::len).max().unwrap_or_default();
    let holds = match all.len().checked_sub(capacity) {
        Some(excess @ 1..) => {
            let too_many = excess.min(largest.saturating_sub(capacity / buckets.len()));
            buckets.values().any(|rows| rows.len() == largest && matches_removed(rows, too_many))
        }
        _ => matches_removed(&all.iter().map(|(key, _)| *key).collect::<Vec<_>>(), 0),
    };
    step.require_all([("exactly the expired or excess rows are removed", holds && step.reply_counts(removed.len()))]);
}
