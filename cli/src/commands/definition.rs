//! Builds a task definition from a file, from flags, or from both. Flags override the file or the current definition.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use campanile_client::NamedTask;
use campanile_model::json::InvalidJson;
use campanile_model::secrets::has_only_references;
use campanile_model::{
    CatchUpPolicy, Defaults, Delivery, Dst, Json, Level, Millis, OnFinish, Overlap, Retry, Schedule, Target, TaskSpec,
    Workflow,
};
use campanile_timer::{unify_zone, zone, zone_in};
use clap::Args;
use serde::Serialize;

use super::failure::Failure;
use super::times::{Clock, When};
use super::words::{self, words};

mod calendars;
mod file;
mod flow;
mod target;
mod triggers;
mod warnings;

use calendars::CalendarFlags;
pub use file::{FileTask, older_level, read_tasks};
use flow::FlowFlags;
use target::TargetFlags;
pub use target::{http_target, switch_target_kind};
pub use warnings::update_warning;

/// The sources of a task definition: a file and flags.
#[derive(Clone, Debug, Default, Args)]
pub struct Definition {
    /// Read the definition from a YAML, JSON or TOML (.toml) file, or YAML or JSON from standard input (-)
    #[arg(short, long, value_name = "FILE")]
    pub file: Option<String>,

    #[command(flatten)]
    flags: Flags,

    /// The file's tasks, once it is read.
    #[arg(skip)]
    read: OnceCell<Vec<FileTask>>,
}

/// The fields of a definition as flags. A field without a flag keeps its value. Schedule flags replace all schedules.
// Each flag names its heading, because `next_help_heading` would also apply to the flags after a flattened struct.
#[derive(Clone, Debug, Default, Args)]
struct Flags {
    /// The level of the cluster whose defaults apply, unless it is the newest.
    #[arg(skip)]
    level: Option<Level>,
    /// Fire on this cron expression
    #[arg(long, value_name = "EXPR", help_heading = "Schedule")]
    cron: Vec<String>,
    /// Time zone of the cron expressions, and of --at, --start-at and --end-at [default: UTC]
    #[arg(long, value_name = "ZONE", help_heading = "Schedule")]
    tz: Option<String>,
    /// How cron expressions treat a time that a clock change skips or repeats [default: vixie]
    #[arg(long, value_name = "POLICY", value_parser = words::<Dst>(words::DST), help_heading = "Schedule")]
    dst: Option<Dst>,
    /// Fire at this time: an RFC 3339 instant, a date or time in the task's zone (UTC without one), or a duration from
    /// now
    #[arg(long, value_name = "TIME", help_heading = "Schedule")]
    at: Vec<When>,
    /// Fire once, this long after the definition is saved
    #[arg(long, value_name = "SPAN", help_heading = "Schedule")]
    delay: Vec<Millis>,
    /// Fire at this interval
    #[arg(long, value_name = "SPAN", help_heading = "Schedule")]
    every: Vec<Millis>,
    /// Fire on this ISO 8601 interval, such as R3/2026-01-31T09:00:00+08:00/P1M, R/START/END or START/END
    #[arg(long, value_name = "ISO8601", help_heading = "Schedule")]
    repeat: Vec<String>,
    #[command(flatten)]
    calendars: CalendarFlags,
    #[command(flatten)]
    triggers: triggers::TriggerFlags,
    #[command(flatten)]
    target: TargetFlags,
    /// JSON payload of each run
    #[arg(long, value_name = "JSON", help_heading = "Runs")]
    payload: Option<String>,
    /// Label the task; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
    label: Vec<(String, String)>,
    /// Label every run of the task; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair, help_heading = "Runs")]
    run_label: Vec<(String, String)>,
    /// Priority of the runs, from -100 to 100; higher goes first
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true, value_parser = clap::value_parser!(i8).range(-100..=100))]
    #[arg(help_heading = "Runs")]
    priority: Option<i8>,
    /// Timeout of one attempt [default: 10m for webhooks, 30s for --broker, 1d otherwise]
    #[arg(long, value_name = "SPAN", help_heading = "Retries and timeouts")]
    timeout: Option<Millis>,
    /// End a run this long after it fired, even during an attempt
    #[arg(long, value_name = "SPAN", help_heading = "Retries and timeouts")]
    deadline: Option<Millis>,
    /// What to do with an occurrence while another run of the task is live [default: allow]
    #[arg(long, value_name = "POLICY", value_parser = words::<Overlap>(words::OVERLAP), help_heading = "Runs")]
    overlap: Option<Overlap>,
    /// What to do with occurrences that are late after an outage [default: fire_once]
    #[arg(long, value_name = "POLICY", value_parser = words::<CatchUpPolicy>(words::CATCH_UP), help_heading = "Runs")]
    catch_up: Option<CatchUpPolicy>,
    /// Count an occurrence as missed if it is later than this [default: 366d, or 1d with --catch-up fire_all]
    #[arg(long, value_name = "SPAN", help_heading = "Runs")]
    catch_up_window: Option<Millis>,
    /// Maximum attempts per run, including the first [default: 4, or 36 in a day for most webhooks that do
    /// not recur]
    #[arg(long, value_name = "COUNT", help_heading = "Retries and timeouts")]
    max_attempts: Option<u32>,
    /// Whether to repeat an attempt whose outcome was lost [default: at_least_once]
    #[arg(long, value_name = "MODE", value_parser = words::<Delivery>(words::DELIVERY))]
    #[arg(help_heading = "Retries and timeouts")]
    delivery: Option<Delivery>,
    /// Delay each occurrence by up to this long, to spread load [default: 0s]
    #[arg(long, value_name = "SPAN", help_heading = "Schedule")]
    jitter: Option<Millis>,
    /// No occurrence before this time, written like --at
    #[arg(long, value_name = "TIME", help_heading = "Schedule")]
    start_at: Option<When>,
    /// No occurrence at or after this time, written like --at; a date means the end of that day
    #[arg(long, value_name = "TIME", help_heading = "Schedule")]
    end_at: Option<When>,
    /// Finish the task after this many fires
    #[arg(long, value_name = "COUNT", help_heading = "Schedule")]
    remaining: Option<u32>,
    /// Pause the task after this many failed runs in a row
    #[arg(long, value_name = "COUNT", help_heading = "Retries and timeouts")]
    pause_on_failure: Option<u32>,
    #[command(flatten)]
    flow: FlowFlags,
    /// How many versions the task's history keeps, from 1 to 100 [default: 20]
    #[arg(long, value_name = "COUNT")]
    keep_versions: Option<u32>,
    /// What the task is for
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Remove a field: cron, at, delay, every, repeat, only-in, except-in, shift, on, if, payload, label.KEY,
    /// run-label.KEY, header.NAME, signing-secret, oauth2, templates, follow-redirects, allow-denied-networks, capture,
    /// fair-key, worker-label.KEY, arg, env.NAME, cwd, user, deadline, start-at, end-at, remaining, pause-on-failure,
    /// concurrency, rate-limit, breaker, dedup, coalesce, start-by, shards, broadcast, success-ratio, on-success,
    /// on-failure, on-end, callback, keep-versions or description; repeatable
    #[arg(long, value_name = "FIELD")]
    remove: Vec<String>,
    /// What to do with the task after its last occurrence [default: keep]
    #[arg(long, value_name = "POLICY", value_parser = words::<OnFinish>(words::ON_FINISH), help_heading = "Schedule")]
    on_finish: Option<OnFinish>,
}

impl Definition {
    /// Builds a new definition: applies the flags to the file's definition, or to an empty one.
    pub fn new_spec(&self) -> Result<TaskSpec, Failure> {
        let base = match (&self.file, self.flags.target.selected_target()) {
            (Some(file), _) => self.only_task(file)?.spec.clone(),
            (None, Some(target)) => {
                let mut spec = TaskSpec::plain(Vec::new(), target);
                spec.set_defaults(Defaults::of(&spec, self.flags.level.unwrap_or(Level::NEWEST)));
                spec
            }
            (None, None) => {
                let message = "a task needs a target: give --url, --queue, --exec, --shell, --handler or --broker, or a definition with --file";
                return Err(Failure::usage(message));
            }
        };
        self.flags.clone().apply_to(base)
    }

    /// Builds the tasks to create: one from the flags, or all in the file, each with its state. `name` overrides the
    /// name of a single task, and is an error for a list.
    pub fn new_tasks(&self, name: Option<String>) -> Result<Vec<NamedTask>, Failure> {
        let Some(file) = &self.file else {
            return Ok(vec![NamedTask { name, state: None, decided_until: None, spec: self.new_spec()? }]);
        };
        let mut tasks = Vec::new();
        for read in self.file_tasks(file)?.iter() {
            let mut task = read.task.clone();
            // A copy must not join the set of its original, whose next prune would delete it.
            if read.document.json().fields().is_some_and(|fields| fields.contains_key("id")) {
                task.spec.labels.remove(campanile_model::SET_LABEL);
            }
            tasks.push(task);
        }
        match &mut tasks[..] {
            [task] => task.name = name.or(task.name.take()),
            _ if name.is_some() => {
                return Err(Failure::usage(format!("{file} lists {} tasks, so you cannot give a name", tasks.len())));
            }
            _ => {}
        }
        tasks.into_iter().map(|task| Ok(NamedTask { spec: self.flags.clone().apply_to(task.spec)?, ..task })).collect()
    }

    /// From now on, fills in the defaults of a cluster at an older level.
    pub fn use_level(&mut self, level: Level) -> Result<(), Failure> {
        self.flags.level = Some(level);
        self.read.get_mut().into_iter().flatten().try_for_each(|task| task.use_level(level))
    }

    /// Builds the updated definition of task `name`. A file replaces `current`, and flags change single fields.
    pub fn update(&self, name: &str, mut current: TaskSpec) -> Result<TaskSpec, Failure> {
        // Definitions stored by earlier builds may have time zones that are not normalized.
        current.schedules.iter_mut().for_each(unify_zone);
        let Some(file) = &self.file else { return self.flags.clone().apply_to(current) };
        let task = self.only_task(file)?;
        if let Some(other) = task.name.as_ref().filter(|other| *other != name) {
            let why = format!(
                "{file} defines {other:?}, not {name:?}: remove the name from the file to use it for another task"
            );
            return Err(Failure::usage(why));
        }
        self.flags.clone().apply_to(task.spec.clone())
    }

    /// Adds the position in the file, if there is one, to the cluster's error about the task that was built as number
    /// `index`.
    pub fn locate(&self, index: usize, sent: &NamedTask, error: impl Into<Failure>) -> Failure {
        match self.read.get().and_then(|tasks| tasks.get(index)) {
            Some(task) => task.locate(sent, error),
            None => error.into(),
        }
    }

    fn file_tasks(&self, file: &str) -> Result<&[FileTask], Failure> {
        if let Some(tasks) = self.read.get() {
            return Ok(tasks);
        }
        let tasks = read_tasks(file)?;
        Ok(self.read.get_or_init(|| tasks))
    }

    fn only_task(&self, file: &str) -> Result<&NamedTask, Failure> {
        match self.file_tasks(file)? {
            [only] => Ok(&only.task),
            tasks => Err(Failure::usage(format!("{file} lists {} tasks, but this command takes one", tasks.len()))),
        }
    }
}

impl Flags {
    fn apply_to(self, mut spec: TaskSpec) -> Result<TaskSpec, Failure> {
        let level = self.level.unwrap_or(Level::NEWEST);
        let defaults = Defaults::of(&spec, level);
        let old_clock = Clock::of(&spec);
        let replaced = remove_all(&self.remove, &mut spec)?;
        let counts = [self.cron.len(), self.at.len(), self.delay.len(), self.every.len(), self.repeat.len()];
        if counts.iter().any(|count| *count > 0) {
            spec.schedules.clear();
        }
        let cron = |expression: String| {
            let time_zone = zone_in(&expression).unwrap_or("UTC").to_owned();
            Schedule::Cron { expression, time_zone, dst: Dst::default() }
        };
        spec.schedules.extend(in_place_of(&replaced, self.cron.into_iter().map(cron)));
        let has_times = !self.at.is_empty() || self.start_at.is_some() || self.end_at.is_some();
        let has_cron = set_cron_options(&mut spec.schedules, self.tz.as_deref(), self.dst);
        if !has_cron && (self.dst.is_some() || (self.tz.is_some() && !has_times)) {
            let hint = "other schedules use the zone of their calendar: set it with `campanile calendar put --tz`";
            return Err(Failure::usage("--tz and --dst need a cron schedule, and the task has none").with_hint(hint));
        }
        let zone = self.tz.as_deref().filter(|_| !has_cron).map(zone::find).transpose()?;
        let clock_of = |spec: &TaskSpec| zone.clone().map_or_else(|| Clock::of(spec), Clock::new);
        let clock = if has_cron || zone.is_some() { clock_of(&spec) } else { old_clock };
        spec.schedules.extend(self.at.iter().map(|at| Schedule::At(clock.future(*at))));
        spec.schedules.extend(self.delay.into_iter().map(Schedule::Delay));
        spec.schedules.extend(in_place_of(&replaced, self.every.into_iter().map(Schedule::Every)));
        spec.schedules.extend(in_place_of(&replaced, self.repeat.into_iter().map(Schedule::Repeat)));
        self.calendars.apply_to(&mut spec.schedules)?;

        self.triggers.apply_to(&mut spec.triggers)?;
        self.target.apply_to(&mut spec)?;
        if let Some(text) = self.payload {
            // `--payload null` removes the payload.
            spec.payload = Some(parse_payload(&text)?).filter(|payload| payload.as_str() != "null");
        }
        ensure_unique("--label", self.label.iter().map(|(key, _)| key.clone()))?;
        spec.labels.extend(self.label);
        ensure_unique("--run-label", self.run_label.iter().map(|(key, _)| key.clone()))?;
        spec.run_labels.extend(self.run_label);
        set(&mut spec.priority, self.priority);
        set_optional(&mut spec.deadline, self.deadline);
        set(&mut spec.overlap, self.overlap);
        set(&mut spec.catch_up.policy, self.catch_up);
        set(&mut spec.delivery, self.delivery);
        set(&mut spec.jitter, self.jitter);
        // --repeat may have changed the zone.
        let clock = clock_of(&spec);
        set_optional(&mut spec.start_at, self.start_at.map(|start| clock.future(start)));
        set_optional(&mut spec.end_at, self.end_at.map(|end| clock.future(clock.end_of(end))));
        set_optional(&mut spec.remaining, self.remaining);
        set_optional(&mut spec.pause_on_failure, self.pause_on_failure);
        set(&mut spec.on_finish, self.on_finish);
        set_optional(&mut spec.keep_versions, self.keep_versions);
        set_optional(&mut spec.description, self.description);
        self.flow.apply_to(&mut spec)?;

        follow_defaults(&mut spec, defaults, level);
        set(&mut spec.timeout, self.timeout);
        set(&mut spec.catch_up.window, self.catch_up_window);
        if let Some(max_attempts) = self.max_attempts {
            set_max_attempts(&mut spec, max_attempts)?;
        }
        Ok(spec)
    }
}

/// Removes what `--remove` names. Returns the schedules as they were just before some of them were removed.
fn remove_all(parts: &[String], spec: &mut TaskSpec) -> Result<Vec<Schedule>, Failure> {
    // Schedules are removed last, so that a schedule of another kind can take over their remaining calendars.
    let (kinds, fields): (Vec<&str>, Vec<&str>) =
        parts.iter().map(String::as_str).partition(|part| spec.schedules.iter().any(|one| kind(one) == *part));
    fields.into_iter().try_for_each(|field| remove(field, spec))?;
    let replaced = spec.schedules.clone();
    kinds.into_iter().try_for_each(|field| remove(field, spec))?;
    Ok(replaced)
}

fn set_max_attempts(spec: &mut TaskSpec, max_attempts: u32) -> Result<(), Failure> {
    let retry = match &mut spec.target {
        Target::Workflow(workflow) => workflow.defaults.retry.get_or_insert_default(),
        _ => &mut spec.retry,
    };
    // As in a file, a number of attempts ends the long retries of a webhook.
    if *retry == Retry::FOR_A_DAY {
        *retry = Retry::default();
    }
    retry.max_attempts = max_attempts;
    if max_attempts > 1 && spec.delivery == Delivery::AtMostOnce {
        let why = "at_most_once allows one attempt; give --delivery at_least_once for retries, or no --max-attempts";
        return Err(Failure::usage(why));
    }
    Ok(())
}

/// Gives the policies that had their defaults `before` a change the defaults of the changed definition.
fn follow_defaults(spec: &mut TaskSpec, before: Defaults, level: Level) {
    let after = Defaults::of(spec, level);
    if spec.timeout == before.timeout {
        spec.timeout = after.timeout;
    }
    if spec.catch_up.window == before.window {
        spec.catch_up.window = after.window;
    }
    if spec.retry == before.retry {
        spec.retry = after.retry;
    }
}

/// Fails if a flag gives the same name twice, because one of the values would be lost.
fn ensure_unique(flag: &str, mut names: impl Iterator<Item = String>) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    match names.find(|name| !seen.insert(name.clone())) {
        Some(name) => Err(Failure::usage(format!("{flag}: {name:?} is given twice"))),
        None => Ok(()),
    }
}

fn set<T>(field: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *field = value;
    }
}

fn set_optional<T>(field: &mut Option<T>, value: Option<T>) {
    if value.is_some() {
        *field = value;
    }
}

fn kind(schedule: &Schedule) -> &'static str {
    match schedule {
        Schedule::Cron { .. } => "cron",
        Schedule::At(_) => "at",
        Schedule::Delay(_) => "delay",
        Schedule::Every(_) => "every",
        Schedule::Repeat(_) => "repeat",
        Schedule::OnCalendars(base, _) => kind(base),
    }
}

/// Returns recurring schedules of one kind, with the calendars of those that they replace. A cron expression also
/// inherits `dst`, and the time zone unless it starts with its own.
fn in_place_of(old: &[Schedule], new: impl Iterator<Item = Schedule>) -> impl Iterator<Item = Schedule> {
    new.enumerate().map(|(position, mut schedule)| {
        let same_kind: Vec<&Schedule> = old.iter().filter(|old| kind(old) == kind(&schedule)).collect();
        let replaced = same_kind.get(position).or(same_kind.last()).copied();
        if let Schedule::Cron { expression, time_zone, dst } = &mut schedule
            && let Some(Schedule::Cron { time_zone: zone, dst: policy, .. }) = replaced.map(Schedule::base)
        {
            *time_zone = zone_in(expression).unwrap_or(zone).to_owned();
            *dst = *policy;
        }
        let rules = replaced.map_or_else(|| old.iter().find_map(Schedule::calendars), Schedule::calendars);
        schedule.with_calendars(rules.cloned().unwrap_or_default())
    })
}

/// The fields that `--remove` takes. Those that end with a dot are followed by a name.
const REMOVABLE: &str = "cron at delay every repeat only-in except-in shift on if payload label. run-label. header. \
    signing-secret oauth2 templates follow-redirects allow-denied-networks capture fair-key worker-label. arg env. cwd \
    user deadline start-at end-at remaining pause-on-failure concurrency rate-limit breaker dedup coalesce start-by \
    shards broadcast success-ratio on-success on-failure on-end callback keep-versions description";

/// Removes one field for `--remove`. One that is not set stays so, and the command can be repeated.
fn remove(field: &str, spec: &mut TaskSpec) -> Result<(), Failure> {
    let is_removed = match field.split_once('.') {
        Some(("label", key)) => spec.labels.remove(key).is_some(),
        Some(("run-label", key)) => spec.run_labels.remove(key).is_some(),
        Some(_) => target::remove(field, &mut spec.target),
        None => {
            // Accept both the flag's spelling and the JSON field's.
            let field = field.replace('_', "-");
            target::remove(&field, &mut spec.target)
                || flow::remove(&field, spec)
                || calendars::remove(&field, &mut spec.schedules)
                || triggers::remove(&field, &mut spec.triggers)
                || remove_optional(&field, spec)
                || spec.schedules.extract_if(.., |schedule| kind(schedule) == field).count() > 0
        }
    };
    let name = field.split_inclusive('.').next().unwrap_or_default().replace('_', "-");
    if is_removed || REMOVABLE.split(' ').any(|known| known == name) {
        Ok(())
    } else {
        Err(Failure::usage(format!("--remove {field}: a task has no such optional field")))
    }
}

/// Removes an optional top-level field. Returns whether it was set.
fn remove_optional(field: &str, spec: &mut TaskSpec) -> bool {
    match field {
        "payload" => spec.payload.take().is_some(),
        "deadline" => spec.deadline.take().is_some(),
        "start-at" => spec.start_at.take().is_some(),
        "end-at" => spec.end_at.take().is_some(),
        "remaining" => spec.remaining.take().is_some(),
        "pause-on-failure" => spec.pause_on_failure.take().is_some(),
        "description" => spec.description.take().is_some(),
        "keep-versions" => spec.keep_versions.take().is_some(),
        _ => false,
    }
}

/// Describes an update, with one `field: old -> new` line per changed field. Hides secret values.
pub fn diff_specs(before: &TaskSpec, after: &TaskSpec) -> Vec<String> {
    // Adding or removing a schedule shifts the others' indexes, so schedules are then compared as whole values.
    let is_count_changed = before.schedules.len() != after.schedules.len();
    let fields = |spec: &TaskSpec| {
        // The payload is compared as its text.
        let payload = spec.payload.iter().map(|payload| ("payload".to_owned(), payload.as_str().to_owned()));
        let mut fields = payload.collect();
        let rest = TaskSpec { payload: None, ..spec.clone() };
        let mut json = serde_json::to_value(rest).unwrap_or_default();
        if is_count_changed {
            json["schedules"] = serde_json::Value::Null;
        }
        flatten("", &json, &mut fields);
        fields
    };
    let mut lines = Vec::new();
    if is_count_changed {
        let [old, new] = [before, after].map(|spec| serde_json::to_string(&spec.schedules).unwrap_or_default());
        lines.push(format!("schedules: {old} -> {new}"));
    }
    let mut secrets = BTreeSet::new();
    for spec in [before, after] {
        secrets.extend(spec.clone().secrets_mut(Level::NEWEST).into_iter().map(|(field, _)| field));
    }
    lines.extend(compare(&fields(before), &fields(after), &secrets));
    lines
}

/// Describes a change to settings without secrets, with one `field: old -> new` line per changed field.
pub fn diff_settings<T: Serialize>(before: &T, after: &T) -> Vec<String> {
    let fields = |settings: &T| {
        let mut fields = BTreeMap::new();
        flatten("", &serde_json::to_value(settings).unwrap_or_default(), &mut fields);
        fields
    };
    compare(&fields(before), &fields(after), &BTreeSet::new())
}

/// Returns one line for each field that differs.
fn compare(
    before: &BTreeMap<String, String>,
    after: &BTreeMap<String, String>,
    secrets: &BTreeSet<String>,
) -> Vec<String> {
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let changed = names.into_iter().filter(|name| before.get(*name) != after.get(*name));
    let line = |name: &String| {
        let [before, after] = [before, after].map(|fields| display_value(fields.get(name), secrets.contains(name)));
        format!("{name}: {before} -> {after}")
    };
    changed.map(line).collect()
}

const UNSET: &str = "(nothing)";

/// Formats a JSON value for a diff. Hides a secret, so that it does not end up in terminal logs. A reference such as
/// `{{ secrets.NAME }}` is shown.
fn display_value(value: Option<&String>, is_secret: bool) -> String {
    match value {
        None => UNSET.into(),
        Some(value) if is_secret && !has_only_references(value.trim_matches('"')) => "(a secret)".into(),
        Some(value) => value.clone(),
    }
}

fn flatten(path: &str, value: &serde_json::Value, fields: &mut BTreeMap<String, String>) {
    match value {
        serde_json::Value::Object(parts) => {
            for (name, part) in parts {
                // Steps have the same paths as in the list of secrets.
                let path = match path {
                    "" => name.clone(),
                    "target.workflow.steps" => Workflow::step_path(name, false),
                    "target.workflow.finally" => Workflow::step_path(name, true),
                    _ => format!("{path}.{name}"),
                };
                flatten(&path, part, fields);
            }
        }
        serde_json::Value::Array(items) if path == "schedules" => {
            items.iter().enumerate().for_each(|(index, item)| flatten(&format!("{path}[{index}]"), item, fields));
        }
        value => drop(fields.insert(path.to_owned(), value.to_string())),
    }
}

/// Parses the value of `--payload`.
pub fn parse_payload(text: &str) -> Result<Json, Failure> {
    parse_json("--payload", text)
}

/// Parses an argument that is JSON. `name` names it in the error.
pub fn parse_json(name: &str, text: &str) -> Result<Json, Failure> {
    text.parse().map_err(|error: InvalidJson| Failure::usage(format!("{name}: {error}")))
}

/// Applies `--tz` and `--dst` to every cron schedule of the task. Returns whether it has one.
fn set_cron_options(schedules: &mut [Schedule], tz: Option<&str>, new_dst: Option<Dst>) -> bool {
    let mut has_cron = false;
    for schedule in schedules {
        if let Schedule::Cron { time_zone, dst, .. } = schedule.base_mut() {
            set(time_zone, tz.map(str::to_owned));
            set(dst, new_dst);
            has_cron = true;
        }
    }
    has_cron
}

#[cfg(test)]
#[path = "definition_tests.rs"]
mod tests;
