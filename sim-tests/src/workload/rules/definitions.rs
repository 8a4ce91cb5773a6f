//! Commands that define things: tasks, queues, namespaces, calendars and backfills.

use campanile_model::{
    CalendarSpec, Command, DeleteTask, Millis, NetworkRules, PauseTask, PutMode, PutTask, QueueSettings, Quota, Rate,
    ResumeTask, StartBackfill, TaskName, TaskSpec, TaskStatus,
};
use rand::RngExt;
use serde_json::{Value, json};

use super::{Generator, NAMESPACES};

/// A task's successors come later in this list, so that no run starts others for ever.
pub const TASKS: [&str; 8] = ["a", "b", "c", "d", "e", "f", WORKFLOW, FUNCTION];
pub const WORKFLOW: &str = "workflow";
pub const FUNCTION: &str = "function";
/// The steps of generated workflows use the first.
pub const QUEUES: [&str; 2] = ["steps", "mail"];
const CALENDAR: &str = "days";
/// No machine has this address, so an attempt lasts until its timeout or the generator's report.
const SILENT_URL: &str = "http://10.0.99.1:80/";
/// The chance that a task has each optional field.
const FIELD_PERCENT: u32 = 22;

/// Returns the values that each optional field of a task can have. All tasks agree on the limit of each key.
fn optional_fields() -> Value {
    let modes = |key| ["reject", "replace", "extend"].map(|mode| json!({"key": key, "ttl": "1s", "mode": mode}));
    let dedup = ["{{ payload.n }}", "{{ namespace }}-{{ payload.n }}"].map(modes).concat();
    json!({
        "schedules": [[{"every": "500ms"}], [{"every": "1s"}], [{"delay": "700ms"}],
                      [{"cron": "* * * * * *", "only_in": CALENDAR}]],
        "triggers": [[{"event": {"type": "note", "if": "event.data.n > 0"}}],
                     [{"event": {"type": "note"}, "debounce": {"key": "event.data.n", "wait": "1s"}}]],
        "priority": [-1, 1, 2],
        "timeout": ["1s"],
        "deadline": ["2s"],
        "start_by": ["1s"],
        "overlap": ["skip", "buffer_one", "buffer_all", "cancel_other"],
        "delivery": ["at_most_once"],
        "remaining": [1, 3],
        "pause_on_failure": [1, 3],
        "retention": [{"runs": 2, "age": "1s"}, {"runs": 5, "age": "3s"}],
        "on_finish": ["delete"],
        "concurrency": [{"key": "one", "limit": 1}, {"key": "two-{{ payload.n }}", "limit": 2},
                        {"key": "line", "limit": 1, "ordered": true}],
        "rate_limit": [{"key": "slow", "rate": "4/s"}, {"key": "fast", "rate": "20/s"}],
        "breaker": [{"after": 1, "probe": "1s"}, {"after": 2, "probe": "1s", "key": "host-{{ payload.n }}"}],
        "run_labels": [{"tenant": "c"}, {"team": "night"}],
        "dedup": dedup,
        "keep_versions": [2],
        "labels": [{campanile_model::APPLIED_LABEL: "true"}],
    })
}

pub fn put(task: TaskName, spec: TaskSpec, mode: PutMode) -> Command {
    let begins = TaskStatus::Active;
    let put = PutTask { task, spec, mode, begins, idempotency: None, prepared: None, author: None, rollback_of: None };
    Command::PutTask(Box::new(put))
}

impl Generator {
    pub(super) fn put_task(&mut self) -> Option<Command> {
        let task = self.task_name();
        let mut fields = self.target_fields(&task.name)?;
        fields["payload"] = json!({"n": 1, "list": [1, 2]});
        fields["retry"] = json!({"max_attempts": self.pick(&[1, 2, 4]), "initial": "100ms", "max": "300ms"});
        for (field, values) in optional_fields().as_object()? {
            if let Some(value) = self.maybe(FIELD_PERCENT, values.as_array()?) {
                fields[field] = value;
            }
        }
        let later: Vec<&str> = TASKS.into_iter().skip_while(|name| *name != task.name).skip(1).collect();
        for field in ["on_success", "on_failure", "on_end"].into_iter().filter(|_| !later.is_empty()) {
            if let Some(successor) = self.maybe(8, &later) {
                fields[field] = successor.into();
            }
        }
        // The API refuses some combinations before it proposes anything.
        let spec = campanile_server::read_definition(fields.to_string().as_bytes(), self.now()).ok()?;
        let mode = self.maybe(15, &[PutMode::Create, PutMode::Update, PutMode::UpdateVersion(2)]);
        Some(put(task, spec, mode.unwrap_or(PutMode::Upsert)))
    }

    /// Returns the fields that say where a task's work is done.
    fn target_fields(&mut self, task: &str) -> Option<Value> {
        let mut queue = json!({"name": self.pick(&QUEUES)});
        if let Some(key) = self.maybe(50, &["x", "y", "{{ payload.n }}"]) {
            queue["fair_key"] = key.into();
        }
        if self.chance(10) {
            queue["labels"] = json!({"gpu": "yes"});
        }
        Some(match (task, self.rng.random_range(0..10)) {
            (WORKFLOW, _) => return None,
            (FUNCTION, _) => json!({"target": {"queue": queue}, "durable": {}}),
            (_, 0) => json!({"target": {"http": {"url": SILENT_URL}}, "timeout": "1s"}),
            (_, 1) => json!({"target": {"queue": queue}, "shards": 3, "success_ratio": self.pick(&[0.5, 1.0])}),
            (_, 2) => json!({"target": {"queue": queue}, "broadcast": {}}),
            _ => json!({"target": {"queue": queue}}),
        })
    }

    pub(super) fn change_task(&mut self) -> Option<Command> {
        let task = self.task_name();
        let if_version = self.maybe(10, &[1, 2]);
        // The leader would do this too, but not between the generator's commands.
        if let Some(task) = self.view().task_being_deleted(&task).ok()? {
            return Some(Command::ContinueDeletion { task: task.id });
        }
        Some(match self.rng.random_range(0..9) {
            0 | 1 => Command::PauseTask(PauseTask { task, if_version, author: None }),
            2..=5 => Command::ResumeTask(ResumeTask { task, if_version, author: None }),
            6 => Command::ResumeSkipping(ResumeTask { task, if_version, author: None }),
            7 => Command::DeleteTask(DeleteTask { task, if_version, cancel_runs: true, only_closes: true }),
            _ => Command::DeleteTask(DeleteTask { task, if_version, cancel_runs: self.chance(40), only_closes: false }),
        })
    }

    pub(super) fn change_queue(&mut self) -> Option<Command> {
        let namespace = self.namespace().to_owned();
        let queue = self.pick(&QUEUES).to_owned();
        Some(match self.rng.random_range(0..10) {
            0 => Command::DeleteQueue { namespace, queue },
            1 => Command::AddQueueToSet { namespace, queue, set: "files".into() },
            _ => {
                let has_short_leases = self.chance(30);
                let settings = QueueSettings {
                    paused: self.chance(8),
                    rate: self.maybe(15, &[12, 40]).map(|count| Rate { count, per: Millis::from_secs(1) }),
                    concurrency: self.maybe(15, &[2, 5]),
                    lost_after: has_short_leases.then_some(Millis::from_secs(2)),
                    weak_after: has_short_leases.then_some(Millis::from_secs(1)),
                    retention: self.maybe(30, &[Millis::from_secs(2)]),
                    strict_priority: self.chance(20),
                };
                Command::PutQueue { namespace, queue, settings }
            }
        })
    }

    pub(super) fn change_namespace(&mut self) -> Option<Command> {
        let namespace = NAMESPACES[1].to_owned();
        Some(match self.rng.random_range(0..12) {
            0 => Command::DeleteNamespace { namespace, force: self.chance(70), max_keys: self.pick(&[1, 100]) },
            1 => Command::SetNetworks { namespace, networks: NetworkRules::default() },
            2..=4 => {
                let quota = Quota {
                    tasks: self.maybe(30, &[3, 8]),
                    live_runs: self.maybe(30, &[2, 10]),
                    payload_bytes: self.maybe(10, &[8]),
                    delayed_runs: self.maybe(20, &[1]),
                    dead_letters: self.maybe(20, &[2]),
                    ..Quota::default()
                };
                Command::SetQuota { namespace, quota }
            }
            _ => Command::CreateNamespace { namespace },
        })
    }

    pub(super) fn change_calendar(&mut self) -> Option<Command> {
        let namespace = self.namespace().to_owned();
        let name = CALENDAR.to_owned();
        if self.chance(15) {
            return Some(Command::DeleteCalendar { namespace, name });
        }
        let weekdays = vec![self.pick(&["mon-sun", "mon-fri", "wed"]).to_owned()];
        let mut calendar = CalendarSpec::default();
        calendar.weekdays = weekdays;
        Some(Command::PutCalendar { namespace, name, calendar: Box::new(calendar) })
    }

    /// Starts or cancels a backfill of three seconds from before the task existed.
    pub(super) fn backfill(&mut self) -> Option<Command> {
        let task = self.task_name();
        let row = self.view().find_task(&task).ok()?.filter(|row| row.period.is_some())?;
        if self.chance(25) {
            return Some(Command::CancelBackfill { task, id: row.history.backfills });
        }
        let from = row.created_at.saturating_sub(Millis::from_secs(10 + self.count));
        let times: Vec<_> = (0..3).map(|seconds| from.saturating_add(Millis::from_secs(seconds))).collect();
        Some(Command::StartBackfill(Box::new(StartBackfill {
            task,
            expected: (row.id, row.history.backfills),
            from,
            to: from.saturating_add(Millis::from_secs(3)),
            times,
            left_out: 0,
            rate: Rate { count: 5, per: Millis::from_secs(1) },
            author: None,
            idempotency: None,
            covered: None,
        })))
    }
}
