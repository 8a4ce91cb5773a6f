//! The audit has one row for each thing that a caller has changed or was refused (P15), and loses only what is old or too much.

use std::collections::BTreeMap;

use campanile_model::{
    Actor, AuditRow, Code, Command, Level, NamespaceChange, Reply, Right, TaskChange, TaskId, Timestamp, limits,
};
use campanile_store::keys::{self, Beside, NAMES};

use super::stored::all_of;
use super::{Step, access};

pub(super) fn judge(step: &Step) {
    let prefix = all_of(Beside::Audit);
    let rows = step.written.stored.under(NAMES, &prefix);
    let new: Vec<(&[u8], AuditRow)> = rows.filter_map(|(key, _)| Some((key, step.is().get(NAMES, key)?))).collect();
    let wanted = match step.command {
        Command::Audit { rows } => {
            step.hold_all([("all are counted", step.counts(rows.len()))]);
            rows.clone()
        }
        _ => row_of(step).into_iter().flat_map(|row| with_secrets_used(step, row)).collect(),
    };
    let is_as_wanted = |((key, row), wanted): (&(&[u8], AuditRow), &AuditRow)| {
        keys::read_audit(key) == Some(step.time) && *row == with_names(step, wanted.clone())
    };
    let is_complete = new.len() == wanted.len() && new.iter().zip(&wanted).all(is_as_wanted);
    step.hold(is_complete, || format!("the audit has got {new:?} for {wanted:?}"));
    let removed = step.written.stored.removed(NAMES, &prefix);
    match step.command {
        Command::TrimAudit { before, kept, max_rows } => trimmed(step, &removed, (*before, *kept as usize, *max_rows)),
        _ => step.hold_all([("the audit loses nothing", removed.is_empty())]),
    }
}

/// A row, and after it a row for each secret that the written task names.
fn with_secrets_used(step: &Step, row: AuditRow) -> Vec<AuditRow> {
    let mut rows = vec![row.clone()];
    if let (Command::PutTask(put), Some(_)) = (step.command, row.version)
        && step.level >= Level::V16
    {
        let used = |secret| AuditRow { did: "use_secret".into(), to: format!("{secret} ({})", row.to), ..row.clone() };
        rows.extend(put.spec.named_secrets().into_iter().map(used));
    }
    rows
}

/// What is to be written down of the command itself.
fn row_of(step: &Step) -> Option<AuditRow> {
    let by = step.by.filter(|by| by.name != "cluster")?;
    let deed = step.command.deed().filter(|deed| deed.right != Right::Work)?;
    let (task, refused) = match step.reply {
        Reply::Rejected(rejection) if rejection.code == Code::Conflict => return None,
        Reply::Rejected(rejection) => (None, Some(rejection.code)),
        _ if super::keys::answered_before(step).is_some() => return None,
        Reply::Task(reply) if reply.change == TaskChange::Unchanged => return None,
        Reply::Namespace(NamespaceChange::Unchanged) => return None,
        Reply::Namespace(_) if matches!(step.command, Command::FinishNamespace { .. }) => return None,
        Reply::Task(reply) => (Some(reply), None),
        _ => (None, None),
    };
    let cut = |name: &str, most| name[..name.floor_char_boundary(most)].to_owned();
    let made = task.filter(|_| deed.to.is_empty()).map(|task| task.id.to_string());
    Some(AuditRow {
        by: by.clone(),
        did: deed.did.to_owned(),
        namespace: deed.namespace.map(|name| cut(name, limits::NAMESPACE_BYTES)),
        to: made.unwrap_or_else(|| cut(&deed.to, limits::NAME_BYTES)),
        version: task.map(|task| task.version),
        refused,
        count: 1,
    })
}

/// With the name of a task that was called by its id, and with who has made the caller's token.
fn with_names(step: &Step, mut row: AuditRow) -> AuditRow {
    // What was refused before the log is called by its route.
    let is_of_task = row.did.ends_with("_task") || row.did.contains("/tasks/") || row.did == "cancel_runs";
    let task = row.to.parse::<TaskId>().ok().filter(|_| is_of_task).and_then(|id| step.task(id));
    if let Some(task) = task.filter(|task| Some(&task.namespace) == row.namespace.as_ref() && !task.name.is_empty()) {
        row.to = format!("{} ({})", task.name, task.id);
    }
    let Actor { name, groups, .. } = &mut row.by;
    match name.strip_prefix("token:").map(|name| access::token(step.is(), name)) {
        Some(Some(token)) => groups.extend(token.maker().map(str::to_owned)),
        Some(None) => groups.push("token:".to_owned()),
        None => {}
    }
    row
}

/// What is old goes; and where there is too much, the oldest of him who has the most, down to an equal share.
fn trimmed(step: &Step, removed: &[&[u8]], (before, kept, max_rows): (Timestamp, usize, u32)) {
    let all: Vec<(&[u8], AuditRow)> = step.was().rows(NAMES, &all_of(Beside::Audit));
    let mut shares: BTreeMap<u64, Vec<&[u8]>> = BTreeMap::new();
    all.iter().for_each(|(key, row)| shares.entry(row.by.share()).or_default().push(key));
    let goes = |rows: &[&[u8]], too_many: usize| {
        let old = rows.iter().filter(|key| keys::read_audit(key) < Some(before)).count();
        rows.get(..old.max(too_many).min(max_rows as usize)) == Some(removed)
    };
    let most = shares.values().map(Vec::len).max().unwrap_or_default();
    let is_right = match all.len().checked_sub(kept) {
        Some(beyond @ 1..) => {
            let too_many = beyond.min(most.saturating_sub(kept / shares.len()));
            shares.values().any(|rows| rows.len() == most && goes(rows, too_many))
        }
        _ => goes(&all.iter().map(|(key, _)| *key).collect::<Vec<_>>(), 0),
    };
    step.hold_all([("just what is old or too much goes", is_right && step.counts(removed.len()))]);
}
