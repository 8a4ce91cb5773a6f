//! Decides which task each line of a crontab is, and what its definition and program become. It writes nothing.
//!
//! A crontab is known by its source and its queue. A task keeps its name, and only `--take-over` touches the task of
//! another crontab.

use std::collections::{BTreeMap, BTreeSet};

use campanile_definitions::crontab::{Entry, Job, QUEUE_LABEL, shell_line, task_for_agents, task_of};
use campanile_model::{CRONTAB_LABEL, Code, Delivery, ExecTarget, Schedule, Target, TaskSpec, Timestamp, limits};
use campanile_server::{hide_secrets, unify_urls};

use super::super::definition::switch_target_kind;
use super::super::failure::Failure;
use super::super::worker::programs::Entry as Program;
use super::programs::{self, Programs};
use super::{Crontab, Input};

/// The fingerprint of the line, for an import with `--queue` or if the task's name does not tell it. Release 0.4 did
/// not set it.
const LINE_LABEL: &str = "crontab-line";

/// A task of the cluster, or of the output files.
pub(super) struct Existing {
    pub spec: TaskSpec,
    pub created_at: Timestamp,
    pub is_paused: bool,
}

/// What a line becomes.
pub(super) struct Line<'a> {
    pub entry: &'a Entry,
    pub name: String,
    pub spec: TaskSpec,
    pub is_paused: bool,
    program: Option<Program>,
    /// The fields that change in the program of an existing task.
    pub program_changes: Vec<String>,
    pub warnings: Vec<String>,
}

pub(super) struct Planner<'a> {
    options: &'a Crontab,
    input: &'a Input,
    pub tasks: BTreeMap<String, Existing>,
    /// The programs before this import.
    programs: Programs,
}

impl<'a> Planner<'a> {
    pub fn new(options: &'a Crontab, input: &'a Input) -> Result<Self, Failure> {
        Ok(Self { options, input, tasks: BTreeMap::new(), programs: options.destination.read_programs()?.programs })
    }

    /// Returns whether planning needs all tasks of the source, beside those of [`Self::names_to_read`].
    pub fn needs_all_tasks(&self) -> bool {
        self.options.queue.is_some()
            || self.prunes()
            || !self.options.other_spellings().is_empty()
            || self.input.doubt().is_some()
            || self.input.entries.iter().any(|entry| !entry.is_named)
    }

    /// Returns whether the tasks of lines that are gone are deleted.
    fn prunes(&self) -> bool {
        self.options.prune || self.options.destination.is_one_file()
    }

    /// Returns every name that an import with this queue, or without one, can have given to a line.
    pub fn names_to_read(&self, entry: &Entry) -> BTreeSet<String> {
        let Some(queue) = self.options.queue.as_ref().filter(|_| !entry.is_named) else {
            return BTreeSet::from([entry.name.clone()]);
        };
        let names = [entry.name.clone(), entry.script_name(false), entry.script_name(true)];
        names.into_iter().flat_map(|name| [format!("{name}-{queue}"), name]).collect()
    }

    /// Returns the queue that a task belongs to, unless that is none or this import's.
    pub fn other_queue<'s>(&self, spec: &'s TaskSpec) -> Option<&'s String> {
        let queues = [spec.labels.get(QUEUE_LABEL), queue_of(spec)];
        let is_here = self.options.queue.is_some() && queues.contains(&self.options.queue.as_ref());
        queues[0].or(queues[1]).filter(|_| !is_here)
    }

    fn has_source(&self, spec: &TaskSpec) -> bool {
        spec.labels.get(CRONTAB_LABEL) == Some(&self.input.source)
    }

    fn is_own(&self, spec: &TaskSpec) -> bool {
        self.has_source(spec) && self.other_queue(spec).is_none()
    }

    fn own_tasks(&self) -> impl Iterator<Item = (&String, &Existing)> {
        self.tasks.iter().filter(|(_, task)| self.is_own(&task.spec))
    }

    /// Returns the command of an existing task, if it is known here.
    fn old_command(&self, name: &str) -> Option<&ExecTarget> {
        match &self.tasks.get(name)?.spec.target {
            Target::Exec(exec) => Some(exec),
            Target::Queue(_) => self.programs.get(name).map(|program| &program.exec),
            _ => None,
        }
    }

    /// Plans all lines. Fails if one would overwrite the task of another crontab.
    pub fn lines(&self) -> Result<Vec<Line<'a>>, Failure> {
        let input: &'a Input = self.input;
        self.check_spelling()?;
        let mut names = self.match_lines();
        let replaced = self.replaced_tasks(&names);
        for (line, name) in &replaced {
            names.entry(*line).or_insert_with(|| (*name).clone());
        }
        let mut taken: BTreeSet<String> = names.values().cloned().collect();
        let gone: Vec<&String> = self.own_tasks().map(|(name, _)| name).filter(|name| !taken.contains(*name)).collect();
        let mut lines = Vec::new();
        let mut conflicts = Vec::new();
        for entry in &input.entries {
            let mut warnings = Vec::new();
            let name = names.remove(&entry.line).unwrap_or_else(|| self.choose_name(entry, &taken, &mut warnings));
            taken.insert(name.clone());
            let current = self.tasks.get(&name).map(|task| &task.spec);
            let conflict = current.and_then(|spec| self.conflict(entry, spec));
            let conflict = conflict.or_else(|| self.stray_name(entry, &name, &gone));
            conflicts.extend(conflict.map(|why| format!("line {}: the task {name:?} {why}", entry.line)));
            let program = self.program(entry, &name, &gone);
            let program_changes = match (current, self.programs.get(&name), &program) {
                (Some(_), Some(old), Some(new)) => programs::changes(old, new),
                (Some(_), None, Some(_)) => vec!["argv".to_owned()],
                _ => Vec::new(),
            };
            let replaced = replaced.get(&entry.line).copied();
            let former = self.tasks.get(replaced.unwrap_or(&name));
            let spec = self.spec(entry, &name, former.map(|task| &task.spec), replaced.is_some());
            if let Some(old) = replaced.filter(|old| **old != name) {
                warnings.push(format!(
                    "{name} takes over the settings of {old}, but not its history, nor the alert rules that name it"
                ));
            }
            if program.as_ref().is_none_or(|program| !program.keep_processes) {
                warnings.extend(entry.sandbox_warnings());
            }
            let is_paused = former.is_some_and(|task| task.is_paused);
            let mut line = Line { entry, name, spec, is_paused, program, program_changes, warnings: Vec::new() };
            warnings.extend(match current {
                Some(current) => self.warnings_for_existing(&line, current),
                None if replaced.is_some() => Vec::new(),
                None => self.warnings_for_new(&line, &gone),
            });
            line.warnings = warnings.iter().map(|warning| format!("line {}: {warning}", entry.line)).collect();
            lines.push(line);
        }
        let hint =
            "rename the task with `# name: NAME` above its line, or overwrite the existing task with --take-over";
        self.options.fail_on_errors(Code::TaskExists, &conflicts).map_err(|failure| failure.with_hint(hint))?;
        Ok(lines)
    }

    /// Fails if the crontab seems new, but was imported with its path written in another way. Its jobs would run twice.
    fn check_spelling(&self) -> Result<(), Failure> {
        let spellings = self.options.other_spellings();
        let here = self.tasks.values().filter(|task| self.other_queue(&task.spec).is_none());
        let old = here.filter_map(|task| task.spec.labels.get(CRONTAB_LABEL)).find(|source| spellings.contains(source));
        let is_new = self.own_tasks().next().is_none() && !self.options.take_over;
        let Some(old) = old.filter(|_| is_new) else { return Ok(()) };
        let hint = format!("give --source {old:?} if it is the same crontab, or another name if not");
        let error = format!("there are tasks of a crontab {old:?}");
        self.options.fail_on_errors(Code::TaskExists, &[error]).map_err(|failure| failure.with_hint(hint))
    }

    /// Returns a future time that all tasks of this crontab share, such as that of a switch from cron.
    fn shared_time(&self, time: fn(&TaskSpec) -> Option<Timestamp>) -> Option<Timestamp> {
        let mut times = self.own_tasks().map(|(_, task)| time(&task.spec));
        times.next()?.filter(|first| *first > self.input.now && times.all(|other| other == Some(*first)))
    }

    /// Returns whether a task was imported with another file of programs, as that of another user is.
    fn has_program_elsewhere(&self, name: &str, spec: &TaskSpec) -> bool {
        queue_of(spec).is_some() && spec.labels.contains_key(QUEUE_LABEL) && !self.programs.contains_key(name)
    }

    /// Returns, by line number, the names of the lines that have a `# name:` or a task of this crontab.
    ///
    /// Lines that differ only in their variables fit the same tasks. The closest pairs are made first, and equally close
    /// ones in the order of the lines and of the tasks' creation.
    fn match_lines(&self) -> BTreeMap<usize, String> {
        let own: Vec<(&String, &Existing)> = self.own_tasks().collect();
        let mut names: BTreeMap<usize, String> = BTreeMap::new();
        let mut pairs = Vec::new();
        for entry in &self.input.entries {
            if entry.is_named {
                names.insert(entry.line, entry.name.clone());
                continue;
            }
            let derived = self.names_to_read(entry);
            let fingerprint = entry.fingerprint();
            for &(name, task) in &own {
                let has_name = derived.contains(name);
                let fits = match task.spec.labels.get(LINE_LABEL) {
                    Some(recorded) => *recorded == fingerprint,
                    None => has_name || (has_schedule(&task.spec, entry) && self.has_same_command(entry, name)),
                };
                if fits {
                    let distance = self.old_command(name).zip(command_of(entry)).map(|(old, new)| {
                        programs::changed_variables(old, new).len() + usize::from(old.user != new.user && !has_name)
                    });
                    pairs.push(((distance != Some(0), !has_name, distance), entry.line, task.created_at, name));
                }
            }
        }
        pairs.sort();
        let mut taken: BTreeSet<String> = names.values().cloned().collect();
        for (_, line, _, name) in pairs {
            if !taken.contains(name) {
                taken.insert(names.entry(line).or_insert_with(|| name.clone()).clone());
            }
        }
        names
    }

    /// Returns whether a task has the command and the input of a line, and the user if that names one.
    fn has_same_command(&self, entry: &Entry, name: &str) -> bool {
        self.old_command(name).zip(command_of(entry)).is_some_and(|(old, new)| {
            shell_line(old) == shell_line(new)
                && (new.user.is_none() || old.user == new.user)
                && self.tasks[name].spec.payload == task_of(entry).payload
        })
    }

    /// Returns whether a task does what a line does, with the same variables as far as they can be read.
    fn has_same_job(&self, entry: &Entry, name: &str) -> bool {
        let [mut old, mut new] = [self.tasks[name].spec.clone(), task_of(entry)];
        unify_urls(&mut new);
        hide_secrets(&mut old);
        hide_secrets(&mut new);
        match (&old.target, &new.target) {
            (Target::Http(old), Target::Http(new)) => (&old.url, old.method) == (&new.url, new.method),
            (Target::Exec(old), Target::Exec(new)) => old.env == new.env && self.has_same_command(entry, name),
            _ => {
                let [old, new] = [self.old_command(name), command_of(entry)].map(|exec| exec.map(|exec| &exec.env));
                old == new && self.has_same_command(entry, name)
            }
        }
    }

    /// Returns, by line number, the tasks that would be deleted although their lines have only got another schedule or
    /// a name. `names` are those of [`Self::match_lines`]. A job that fits several tasks or lines is left out.
    fn replaced_tasks(&self, names: &BTreeMap<usize, String>) -> BTreeMap<usize, &String> {
        if !self.prunes() {
            return BTreeMap::new();
        }
        let taken: BTreeSet<&String> = names.values().collect();
        let is_gone = |name: &&String| !taken.contains(name) && self.why_kept(name).is_none();
        let is_new = |entry: &&Entry| match names.get(&entry.line) {
            Some(name) => !self.tasks.contains_key(name),
            None => !self.options.take_over || self.twins(entry).is_empty(),
        };
        let new: Vec<&Entry> = self.input.entries.iter().filter(is_new).collect();
        let mut pairs = Vec::new();
        for name in self.own_tasks().map(|(name, _)| name).filter(is_gone) {
            pairs.extend(new.iter().filter(|entry| self.has_same_job(entry, name)).map(|entry| (entry.line, name)));
        }
        let is_only = |pair: &(usize, &String)| {
            pairs.iter().filter(|(line, name)| *line == pair.0 || *name == pair.1).count() == 1
        };
        pairs.iter().copied().filter(is_only).collect()
    }

    /// Returns the tasks that other crontabs have for a line: first those of this queue, then those with its name.
    fn twins(&self, entry: &Entry) -> Vec<(&String, &TaskSpec)> {
        let derived = self.names_to_read(entry);
        let fingerprint = entry.fingerprint();
        let mut twins: Vec<(&String, &TaskSpec)> = Vec::new();
        for (name, Existing { spec, .. }) in &self.tasks {
            let is_same_line = spec.labels.get(LINE_LABEL) == Some(&fingerprint) && self.has_source(spec);
            if (derived.contains(name) || is_same_line) && !self.is_own(spec) {
                twins.push((name, spec));
            }
        }
        twins.sort_by_key(|&(name, spec)| (self.other_queue(spec).is_some(), !derived.contains(name)));
        twins
    }

    /// Names a line for which this crontab has no task.
    fn choose_name(&self, entry: &Entry, taken: &BTreeSet<String>, warnings: &mut Vec<String>) -> String {
        let Crontab { queue, take_over, describe, destination, .. } = self.options;
        if let Some((name, spec)) = self.twins(entry).into_iter().find(|&(name, _)| !taken.contains(name)) {
            match (self.other_queue(spec), queue) {
                (Some(other), Some(queue)) if !*take_over => warnings.push(format!(
                    "this job runs on both {other} and {queue} after this import, whereas --take-over moves a job; \
                     delete the task {name} if {other} should not run it"
                )),
                _ => return name.clone(),
            }
        }
        // Files may be for tasks that release 0.4 imported, which cannot be seen from here.
        let is_by_script = queue.is_some() && (*describe || !destination.is_given());
        let mut name = if is_by_script { entry.script_name(*describe) } else { entry.name.clone() };
        let is_free = |name: &String| !taken.contains(name) && !self.tasks.contains_key(name);
        if let Some(queue) = queue.as_ref().filter(|_| !is_free(&name)) {
            name = format!("{name}-{queue}");
        }
        let numbered = (2..usize::MAX).map(|number| format!("{name}-{number}"));
        std::iter::once(name.clone()).chain(numbered).find(is_free).unwrap_or_default()
    }

    /// Returns why a line must not overwrite this task. A later import could also prune it.
    fn conflict(&self, entry: &Entry, spec: &TaskSpec) -> Option<String> {
        // Without `--queue`, a webhook line undoes a change of its task's target.
        let is_retargeted =
            self.options.queue.is_none() && command_of(entry).is_none() && !spec.labels.contains_key(QUEUE_LABEL);
        match self.other_queue(spec) {
            _ if self.options.take_over => None,
            Some(queue) if !is_retargeted => Some(format!("is not from this crontab: it belongs to the queue {queue}")),
            // `--force` guards files.
            _ if self.has_source(spec) || self.options.destination.is_given() => None,
            _ => Some("is not from this crontab".to_owned()),
        }
    }

    /// Returns why a `# name:` seems to be left from a deleted line. The task's waiting runs would do the next line's job.
    fn stray_name(&self, entry: &Entry, name: &str, gone: &[&String]) -> Option<String> {
        if self.options.take_over || !self.tasks.contains_key(name) || self.has_same_job(entry, name) {
            return None;
        }
        let owner = gone.iter().find(|old| self.has_same_job(entry, old))?;
        Some(format!("would get the job of {owner}; if you have removed its line, remove its `# name:` too"))
    }

    /// Builds the definition for a line. An existing task keeps what a crontab cannot state, and what its line is known
    /// not to have changed. `is_edited` says that the line is known only by its job.
    fn spec(&self, entry: &Entry, name: &str, current: Option<&TaskSpec>, is_edited: bool) -> TaskSpec {
        let queue = self.options.queue.as_ref();
        let new = queue.map_or_else(|| task_of(entry), |queue| task_for_agents(entry, queue));
        let mut spec = current.unwrap_or(&new).clone();
        let is_own = current.is_some_and(|spec| self.is_own(spec));
        let fingerprint = entry.fingerprint();
        let recorded = spec.labels.remove(LINE_LABEL);
        let [keeps_schedule, keeps_job] = [0, 1].map(|part| match &recorded {
            _ if !is_own => false,
            Some(recorded) => recorded.split('-').nth(part) == fingerprint.split('-').nth(part),
            // The task was found by the text of its line.
            None => !entry.is_named && !is_edited,
        });
        if !keeps_schedule {
            let calendars = spec.schedules.first().and_then(|schedule| schedule.calendars()).cloned();
            let with_calendars = |schedule: Schedule| schedule.with_calendars(calendars.clone().unwrap_or_default());
            spec.schedules = entry.schedules().into_iter().map(with_calendars).collect();
        }
        if !keeps_job && command_of(entry).is_some() {
            spec.payload = new.payload;
        }
        switch_target_kind(&mut spec, new.target.clone());
        match (&mut spec.target, new.target) {
            (Target::Http(old), Target::Http(new)) => {
                old.url = new.url;
                old.method = new.method;
            }
            (Target::Queue(old), Target::Queue(new)) if !is_own => old.name = new.name,
            (Target::Exec(old), Target::Exec(new)) => *old = programs::merged(old, &new),
            _ => {}
        }

        spec.labels.insert(CRONTAB_LABEL.into(), self.input.source.clone());
        let had_queue_label = spec.labels.remove(QUEUE_LABEL).is_some();
        if let Some(queue) = queue.filter(|_| !is_own || had_queue_label) {
            spec.labels.insert(QUEUE_LABEL.into(), queue.clone());
        }
        // A task of release 0.4 stays as it is while its name tells its line.
        let is_recorded = queue.is_some() && (!is_own || recorded.is_some());
        if is_recorded || !self.names_to_read(entry).contains(name) {
            spec.labels.insert(LINE_LABEL.into(), fingerprint);
        }
        if let Some(comment) = entry.comment.as_ref().filter(|_| self.options.describe && spec.description.is_none()) {
            spec.description = Some(comment[..comment.floor_char_boundary(limits::DESCRIPTION_BYTES)].to_owned());
        }
        if current.is_none() && queue.is_some() {
            spec.start_at = self.shared_time(|spec| spec.start_at);
            spec.end_at = self.shared_time(|spec| spec.end_at);
        }
        if current.is_none() || spec.start_at.is_some_and(|start_at| start_at > self.input.now) {
            spec.start_at = self.input.start_at.or(spec.start_at);
        }
        unify_urls(&mut spec);
        spec
    }

    /// Builds the program for a line, if an agent runs it. `gone` are this crontab's tasks that no line has.
    fn program(&self, entry: &Entry, name: &str, gone: &[&String]) -> Option<Program> {
        let new = command_of(entry).filter(|_| self.options.queue.is_some())?;
        // A line with a new schedule or name is a new task, but its command must keep its user and its limits.
        let mut former = gone.iter().filter_map(|name| self.programs.get(*name));
        let old = self.programs.get(name).or_else(|| former.find(|old| shell_line(&old.exec) == shell_line(new)));
        Some(match (old, self.old_command(name)) {
            (Some(_), _) => programs::updated(old, new, &[]),
            (None, Some(on_nodes)) => {
                let exec =
                    ExecTarget { labels: Default::default(), templates: false, ..programs::merged(on_nodes, new) };
                programs::updated(None, &exec, &[])
            }
            (None, None) => programs::like_cron(new),
        })
    }

    fn warnings_for_existing(&self, line: &Line<'_>, current: &TaskSpec) -> Vec<String> {
        let Line { entry, name, spec, program, .. } = line;
        let mut warnings = Vec::new();
        if entry.occurs && !has_schedule(spec, entry) {
            warnings.push(format!("{name} keeps the schedule that it was given after its import"));
        }
        if self.input.start_at.is_some() && spec.start_at != self.input.start_at {
            warnings.push(format!("{name} has already started, so --start-at does not apply to it"));
        }
        let Some(program) = program else { return warnings };
        if self.is_own(current) && self.has_program_elsewhere(name, current) {
            warnings.push(format!(
                "{name} was imported with another file of programs, and runs only once; give each user's crontab its \
                 own --queue"
            ));
        }
        if matches!(current.target, Target::Exec(_)) {
            warnings.push(format!("{name} moves from the nodes to the agents"));
        }
        let settings = [
            (spec.delivery == Delivery::AtMostOnce, "start twice", "--delivery at_most_once", "delivery: at_most_once"),
            (spec.coalesce, "pile up while its agent is away", "--coalesce", "coalesce: true"),
        ];
        for (_, risk, flag, field) in settings.into_iter().filter(|setting| !setting.0) {
            let remedy = if self.options.destination.is_given() {
                format!("add `{field}` to its file")
            } else {
                format!("run `campanile task update {name} {flag}`")
            };
            warnings.push(format!("unlike under cron, {name} can {risk}; {remedy}"));
        }
        if !program.keep_processes {
            warnings.push(format!(
                "unlike under cron, what {name} leaves in the background is killed; add `keep_processes: true` to its \
                 program"
            ));
        }
        if program.inherit.is_none() {
            let names = programs::INHERITED.join(", ");
            warnings.push(format!("{name} gets all of the agent's variables; add `inherit: [{names}]` to its program"));
        }
        warnings
    }

    fn warnings_for_new(&self, line: &Line<'_>, gone: &[&String]) -> Vec<String> {
        let Line { entry, name, spec, program, .. } = line;
        let mut warnings = Vec::new();
        if let Some(old) = gone.iter().find(|old| self.tasks[old.as_str()].is_paused) {
            warnings.push(format!("{name} is active; if it replaces the paused task {old}, pause it too"));
        }
        if let Some(old) = gone.iter().find(|old| self.has_same_command(entry, old)) {
            warnings.push(format!(
                "{name} has the command of {old}, but not its settings; `# name: {old}` above the line keeps that task"
            ));
        }
        for (verb, time) in [("starts", spec.start_at.filter(|_| self.input.start_at.is_none())), ("ends", spec.end_at)]
        {
            warnings.extend(time.map(|time| format!("{name} {verb} at {time}, like the other tasks of this crontab")));
        }
        let Some(program) = program else { return warnings };
        if spec.payload.is_some() {
            warnings.push(format!(
                "the text after % is the payload of {name}, which all who can read tasks see; keep secrets in a file"
            ));
        }
        let with_user = gone.iter().find_map(|old| Some((old, self.old_command(old)?.user.as_ref()?)));
        if let Some((old, user)) = with_user.filter(|_| program.exec.user.is_none()) {
            warnings.push(format!(
                "{name} runs as the agent's user; if it replaces {old}, add `user: {user}` and that program's other \
                 settings to its own"
            ));
        }
        let is_unseen = |old: &String| old != name && self.programs.contains_key(old) && !self.tasks.contains_key(old);
        if self.options.destination.is_given()
            && let Some(old) = self.names_to_read(entry).into_iter().find(is_unseen)
        {
            warnings.push(format!(
                "an earlier import named this job {old}; if that task exists, put `# name: {old}` above the line, or \
                 the job runs twice"
            ));
        }
        warnings
    }

    /// Suggests ways to better names for the new tasks.
    pub fn suggestions(&self, lines: &[Line<'_>]) -> Vec<String> {
        let is_new = |line: &&Line<'_>| line.program.is_some() && !self.tasks.contains_key(&line.name);
        let new: Vec<&Line<'_>> = lines.iter().filter(is_new).collect();
        let mut suggestions = Vec::new();
        let gains = |entry: &Entry| entry.comment.is_some() || entry.script_name(true) != entry.script_name(false);
        if !self.options.describe && new.iter().any(|line| gains(line.entry)) {
            let text = "--describe adds the word after a script to the name of a new task, and the comment above its \
                        line as its description; use it if neither is secret";
            suggestions.push(text.to_owned());
        }
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for (start, _) in new.iter().filter(|line| !line.entry.is_named).filter_map(|line| line.name.rsplit_once('-')) {
            *counts.entry(start).or_default() += 1;
        }
        for (start, count) in counts.into_iter().filter(|(_, count)| *count > 1) {
            suggestions.push(format!(
                "{count} new tasks are named {start}-… and differ only in a hash; `# name: NAME` above a line names it"
            ));
        }
        suggestions
    }

    /// Returns the tasks of this crontab that no line has. `--take-over` adds a line's task on another queue, unless
    /// it has moved one for that line, or several queues have one.
    pub fn left_over(&self, lines: &[Line<'_>]) -> BTreeSet<&String> {
        let mut names: BTreeSet<&String> = self.own_tasks().map(|(name, _)| name).collect();
        for line in lines.iter().filter(|line| self.options.take_over && !line.entry.is_named) {
            let has_own_task = self.tasks.get(&line.name).is_some_and(|task| self.is_own(&task.spec));
            if let [(name, spec)] = self.twins(line.entry)[..]
                && has_own_task
                && self.other_queue(spec).is_some()
            {
                names.insert(name);
            }
        }
        for line in lines {
            names.remove(&line.name);
        }
        names
    }

    /// Returns why a leftover task may belong to another crontab. One that names no queue may, unless release 0.4
    /// imported this source for this queue and no other queue has it.
    pub fn why_kept(&self, name: &str) -> Option<&'static str> {
        if self.options.queue.is_none() || self.options.take_over || self.programs.contains_key(name) {
            return None;
        }
        if self.own_tasks().any(|(name, task)| self.has_program_elsewhere(name, &task.spec)) {
            return Some("is not in this file of programs and may be another user's");
        }
        let spec = &self.tasks[name].spec;
        let names_queue = spec.labels.contains_key(QUEUE_LABEL) || queue_of(spec).is_some();
        let specs = || self.tasks.values().map(|task| &task.spec).filter(|spec| self.has_source(spec));
        let is_only_queue = specs().all(|spec| self.is_own(spec))
            && specs().any(|spec| queue_of(spec).is_some() && !spec.labels.contains_key(QUEUE_LABEL));
        (!names_queue && !is_only_queue).then_some("names no queue and may be another machine's")
    }

    /// Fails if a crontab that may be incomplete would delete a task, or would run the start of a command.
    pub fn check_complete(&self, lines: &[Line<'_>]) -> Result<(), Failure> {
        let Some(doubt) = self.input.doubt().filter(|_| !self.options.allow_empty) else { return Ok(()) };
        let left_over = self.left_over(lines);
        let last = lines.last().filter(|line| Some(line.entry.line) == self.input.unfinished_line);
        let is_shortened = last.is_some_and(|line| {
            let Some(new) = command_of(line.entry).map(shell_line) else { return false };
            let old = left_over.iter().copied().chain([&line.name]).filter_map(|name| self.old_command(name));
            old.map(shell_line).any(|old| old != new && old.starts_with(new))
        });
        let harm = if is_shortened {
            "the last command is only the start of an earlier one".to_owned()
        } else if self.prunes() && !left_over.is_empty() {
            format!("the import would delete {} of its tasks", left_over.len())
        } else {
            return Ok(());
        };
        let hint = "complete the file, or give --allow-empty if it is right";
        self.options.fail_on_errors(Code::InvalidField, &[doubt, harm]).map_err(|failure| failure.with_hint(hint))
    }
}

pub(super) fn programs_of(lines: &[Line<'_>]) -> Programs {
    lines.iter().filter_map(|line| Some((line.name.clone(), line.program.clone()?))).collect()
}

fn command_of(entry: &Entry) -> Option<&ExecTarget> {
    match &entry.job {
        Job::Command { exec, .. } => Some(exec.as_ref()),
        Job::Webhook { .. } => None,
    }
}

fn queue_of(spec: &TaskSpec) -> Option<&String> {
    match &spec.target {
        Target::Queue(queue) => Some(&queue.name),
        _ => None,
    }
}

fn has_schedule(spec: &TaskSpec, entry: &Entry) -> bool {
    spec.schedules.iter().any(|schedule| *schedule.base() == entry.schedule)
}
