//! Records what the log does to the events and tasks of the event workload.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{
    Alert, CloudEvent, Command, EventAction, EventStep, LedgerRow, Origin, Overlap, OwnEventType, Reply, Run, RunId,
    RunState, SourceRead, StoredEvent, TaskId, TaskState, TaskStatus, Timestamp, codec,
};
use campanile_seam::sim::{Applied, Detail, Row};

use campanile_store::schema::{self, EVENTS, LEDGER, NamedRow, RUNS, SOURCES};

use crate::history::{Event, InboxEvent, Sample, SourceTiming};
use crate::workload::events::NAMESPACE;
use crate::workload::generate::events::{LOG_TOPIC, PAYMENT_TIMEOUT, PING_TASK, RELAY_TASK, sample_of};
use crate::workload::recorder::Recorder;

/// Stands for the ids of the cluster's own events, which the checker cannot predict.
const OWN_ID: &str = "own";

#[derive(Default)]
pub struct EventLog {
    /// The last rows of the workload's tasks.
    tasks: BTreeMap<TaskId, TaskState>,
    /// The runs that events have started.
    runs: BTreeSet<RunId>,
    /// The stored runs of steps that have ended, by the keys of their rows.
    step_runs: BTreeMap<Vec<u8>, RunId>,
    /// When the first step of each workflow run has ended.
    waits_from: BTreeMap<RunId, Timestamp>,
}

impl EventLog {
    /// Records the changes that a log entry made.
    pub fn record_changes(&mut self, recorder: &Recorder, applied: &Applied<'_>) {
        let at = applied.entry.time;
        let mut commands = applied.entry.commands.iter().zip(applied.replies);
        // Workflow runs advance after the last command.
        for rows in applied.rows.split(|row| matches!(row, Row::Detail(Detail::CommandEnd))) {
            let mut events = Vec::new();
            if let Some((command, reply)) = commands.next() {
                events = accepted(at, command.inner(), reply, rows);
            }
            events.extend(rows.iter().flat_map(|row| self.row_changes(applied.index, at, row)));
            events.into_iter().for_each(|event| recorder.record(Event::Inbox(event)));
        }
    }

    fn row_changes(&mut self, index: u64, at: Timestamp, row: &Row) -> Vec<InboxEvent> {
        match row {
            Row::Task(task) if task.namespace == NAMESPACE => {
                let before = self.tasks.insert(task.id, TaskState::clone(task));
                let is_paused = task.status == TaskStatus::Paused;
                let has_changed = before.is_some_and(|before| before.status == TaskStatus::Paused) != is_paused;
                Vec::from_iter(has_changed.then_some(InboxEvent::Paused { task: task.id, is_paused }))
            }
            Row::Run(run) if matches!(run.origin, Origin::Event(_)) && run.owned_step().is_none() => {
                self.run_changes(at, run).unwrap_or_default()
            }
            Row::Run(run)
                if self.tasks.contains_key(&run.task) && run.owned_step().is_some() && run.state.is_finished() =>
            {
                self.step_runs.insert(schema::run_key(run.id).to_vec(), run.id);
                self.waits_from.extend(run.owned_step().map(|step| step.run).zip(run.finished_at));
                vec![InboxEvent::StepEnded { index, run: run.id }]
            }
            Row::Detail(Detail::Stored(family, key, None)) if *family == RUNS.name => {
                Vec::from_iter(self.step_runs.remove(key).map(|run| InboxEvent::StepRemoved { index, run }))
            }
            Row::Detail(Detail::Stored(family, key, Some(value))) if *family == LEDGER.name => {
                let (Some(key), Ok(LedgerRow::Unfired { reason, event, .. })) =
                    (schema::parse_ledger_key(key), codec::decode(value))
                else {
                    return Vec::new();
                };
                let task = key.task;
                let scheduled_at = key.scheduled_at;
                let id = id_of(&event.event);
                let decided = InboxEvent::Decided { at, task, id, scheduled_at, reason: Some(reason) };
                Vec::from_iter(self.tasks.contains_key(&task).then_some(decided))
            }
            Row::Detail(Detail::Stored(_, key, _))
                if !key.windows(NAMESPACE.len()).any(|it| it == NAMESPACE.as_bytes()) =>
            {
                Vec::new()
            }
            Row::Detail(Detail::Stored(family, key, value)) if *family == SOURCES.name && key[1] == Alert::KIND => {
                vec![InboxEvent::AlertChanged { is_firing: value.is_some() }]
            }
            Row::Detail(Detail::Stored(family, _, Some(value))) if *family == EVENTS.name => {
                let kind = codec::decode::<StoredEvent>(value).map(|stored| stored.event.kind).unwrap_or_default();
                let status = kind.strip_prefix("campanile.alert.");
                Vec::from_iter(status.map(|status| InboxEvent::AlertAnnounced { is_firing: status == "firing" }))
            }
            _ => Vec::new(),
        }
    }

    fn run_changes(&mut self, at: Timestamp, run: &Run) -> Option<Vec<InboxEvent>> {
        let name = &self.tasks.get(&run.task)?.name;
        let id = id_of(run.event()?);
        let scheduled_at = run.scheduled_at;
        let mut events = Vec::new();
        if self.runs.insert(run.id) {
            events.push(InboxEvent::Decided { at, task: run.task, id: id.clone(), scheduled_at, reason: None });
        }
        let has_succeeded = run.state == RunState::Succeeded;
        if run.is_workflow() && run.state.is_finished() {
            let open_until = self.waits_from.get(&run.id).map(|from| from.saturating_add(PAYMENT_TIMEOUT));
            events.push(InboxEvent::WorkflowEnded { id, scheduled_at, has_succeeded, open_until });
        } else if has_succeeded && name == RELAY_TASK {
            events.push(InboxEvent::PublishSucceeded { id: run.occurrence().to_string() });
        } else if has_succeeded && name == PING_TASK {
            let id = OWN_ID.to_owned();
            let kind = OwnEventType::RunSucceeded.as_str().to_owned();
            events.push(InboxEvent::Made { at, event: Sample { id, kind, passes: Some(true), ..Sample::default() } });
        }
        Some(events)
    }
}

fn id_of(event: &CloudEvent) -> String {
    if event.is_own() { OWN_ID } else { &event.id }.to_owned()
}

fn accepted(at: Timestamp, command: &Command, reply: &Reply, rows: &[Row]) -> Vec<InboxEvent> {
    match (command, reply) {
        (Command::EventAction { namespace, .. } | Command::EventStep { namespace, .. }, _)
            if namespace != NAMESPACE =>
        {
            Vec::new()
        }
        (Command::EventAction { action, .. }, Reply::Events(results)) if let EventAction::Send(events) = &**action => {
            let results = events.iter().zip(results).filter_map(|(event, result)| Some((event, result.as_ref().ok()?)));
            results
                .map(|(event, intake)| InboxEvent::Offered {
                    at,
                    event: sample_of(event),
                    is_duplicate: Some(intake.duplicate),
                    is_from_source: false,
                    timing: None,
                })
                .collect()
        }
        (Command::EventStep { step, .. }, Reply::Revision(_)) if let EventStep::Read(read) = &**step => {
            messages(at, read, rows)
        }
        (Command::PutTask(put), _) if put.task.namespace == NAMESPACE => {
            let defined = |row: &Row| {
                let Row::Detail(Detail::Spec(task, _, spec)) = row else { return None };
                let may_skip = spec.overlap != Overlap::Allow;
                Some(InboxEvent::Defined { task: *task, triggers: spec.triggers.clone(), may_skip })
            };
            rows.iter().filter_map(defined).collect()
        }
        _ => Vec::new(),
    }
}

fn messages(at: Timestamp, read: &SourceRead, rows: &[Row]) -> Vec<InboxEvent> {
    // A source that reads by position must not read a message again.
    let is_duplicate = (read.name == LOG_TOPIC).then_some(false);
    let is_late = rows.iter().any(|row| {
        matches!(row, Row::Detail(Detail::Stored(family, _, Some(value)))
            if *family == EVENTS.name && codec::decode::<StoredEvent>(value).is_ok_and(|stored| stored.late.is_some()))
    });
    let messages = read.messages.iter().enumerate().map(|(position, message)| match message {
        Ok(event) => {
            let sent_at = read.sent_at.get(position).copied().flatten().map(|sent_at| sent_at.min(at));
            let (earliest, latest) = sent_at.map_or((read.behind_since, at), |sent_at| (sent_at, sent_at));
            let timing = Some(SourceTiming { source: read.name.clone(), is_late, earliest, latest });
            InboxEvent::Offered { at, event: sample_of(event), is_duplicate, is_from_source: true, timing }
        }
        Err((id, _)) => InboxEvent::Rejected { id: id.clone() },
    });
    messages.collect()
}
