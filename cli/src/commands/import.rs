//! The `import` command: turns a crontab into tasks, in a cluster ([`cluster`]) or in definition files ([`files`]), and
//! Kubernetes CronJobs ([`cronjob`]) into such files. The commands that agents run go to their file ([`programs`]).
//!
//! Importing again changes only what the crontab changed: [`plan`] finds the task that each line already has.

use campanile_definitions::crontab::{self, Entry, Job, LineError, task_of};
use campanile_definitions::documents::read_text;
use campanile_model::{Code, Dst, Schedule, TaskStatus, Timestamp, limits};
use campanile_server::{check_definition, unify_urls};
use campanile_timer::zone;
use clap::{Args, Subcommand};

use super::connection::Connection;
use super::examples;
use super::failure::Failure;
use super::output::Output;
use super::times::{Clock, When};
use super::words::{DST, words};

mod cluster;
mod cronjob;
mod destination;
mod files;
mod plan;
mod programs;

use destination::Destination;
use files::Translation;
use plan::{Existing, Planner};

#[derive(Debug, Subcommand)]
pub enum Import {
    /// Create a task from each line of a crontab: five fields or a nickname such as @daily, then [METHOD] URL or a
    /// command
    #[command(after_help = examples::IMPORT_CRONTAB)]
    Crontab(Crontab),
    /// Translate Kubernetes CronJobs into definition files for `apply`; needs no cluster
    #[command(visible_alias = "kubernetes", aliases = ["cronjobs", "k8s"], after_help = examples::IMPORT_CRONJOB)]
    Cronjob(cronjob::CronJobs),
}

impl Import {
    pub fn run(self, connection: &Connection, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Crontab(crontab) if crontab.destination.is_given() => crontab.write_files(output),
            Self::Crontab(crontab) => crontab.run(connection, output),
            Self::Cronjob(cronjobs) => cronjobs.run(output),
        }
    }
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("commands").args(["exec", "output", "programs"]).multiple(true))]
pub struct Crontab {
    /// Path of the crontab, or - for standard input
    file: String,
    /// Time zone of the lines before the first CRON_TZ=; required if there are any. Cron uses its machine's zone
    #[arg(long, value_name = "ZONE")]
    tz: Option<String>,
    /// How to treat a time that a clock change skips or repeats
    #[arg(long, value_name = "POLICY", default_value = "vixie", value_parser = words::<Dst>(DST))]
    dst: Dst,
    /// Also import shell commands, which nodes run with --exec-shell; without this flag, --programs or --output
    /// they are errors
    #[arg(long)]
    exec: bool,
    /// With --programs: the queue that the agents claim the commands' runs from. Give each machine its own
    #[arg(long, value_name = "NAME", requires = "programs", conflicts_with = "exec")]
    queue: Option<String>,
    /// With --queue: add the word after a script to the name of its new task, and make the comment above a line its
    /// description. Everyone who can read tasks sees both
    #[arg(long, requires = "queue")]
    describe: bool,
    /// New tasks have no occurrence before this time, at which cron should stop: an RFC 3339 instant, a date or time in
    /// the zone of --tz, or a duration from now
    #[arg(long, value_name = "TIME")]
    start_at: Option<When>,
    /// Run the commands as this user, who must be in the nodes' --exec-users [default: the first user listed there]
    #[arg(long, value_name = "NAME", requires = "commands", conflicts_with = "system")]
    user: Option<String>,
    /// Read the word before each command as its user, as in /etc/crontab
    #[arg(long, requires = "commands")]
    system: bool,
    /// Check the file and show what each line would do, without writing. If no cluster is reachable, only check the
    /// file
    #[arg(long, conflicts_with = "output")]
    dry_run: bool,
    /// Name of the crontab; its tasks get the label crontab=NAME [default: the path as given, or --user for standard
    /// input]
    #[arg(long, value_name = "NAME")]
    source: Option<String>,
    /// Delete tasks from an earlier import of this crontab whose lines were removed. A line that has only got another
    /// schedule keeps its task
    #[arg(long, conflicts_with = "output")]
    prune: bool,
    /// Delete and change tasks even if the crontab is empty, or seems to be cut off
    #[arg(long)]
    allow_empty: bool,
    /// Overwrite the tasks that another crontab or queue has for these lines, and label them as part of this crontab
    #[arg(long)]
    take_over: bool,
    #[command(flatten)]
    destination: Destination,
}

/// A crontab that was read.
struct Input {
    source: String,
    /// The valid lines.
    entries: Vec<Entry>,
    errors: Vec<LineError>,
    /// The number of the last line, if no line break ends it.
    unfinished_line: Option<usize>,
    start_at: Option<Timestamp>,
    now: Timestamp,
}

impl Input {
    /// Returns why the crontab may lack some of its text.
    fn doubt(&self) -> Option<String> {
        match (self.errors.first(), self.unfinished_line) {
            (Some(error), _) => Some(error.to_string()),
            _ if self.entries.is_empty() => Some("the crontab is empty: no line has a job".to_owned()),
            (None, line) => line.map(|line| format!("line {line} has no final newline, so the file may be cut off")),
        }
    }
}

impl Crontab {
    /// Writes a definition for each valid line, and reports the others.
    fn write_files(self, output: &mut Output) -> Result<(), Failure> {
        // Piped input needs no name here, because nothing is pruned by it.
        let input = self.read(self.source().unwrap_or_else(|_| "-".into()), output)?;
        let old = self.destination.read_tasks();
        let mut planner = Planner::new(&self, &input)?;
        for (name, task) in &old {
            let is_paused = task.value.state == Some(TaskStatus::Paused);
            planner
                .tasks
                .insert(name.clone(), Existing { spec: task.value.spec.clone(), created_at: input.now, is_paused });
        }
        let lines = planner.lines()?;
        planner.check_complete(&lines)?;
        let mut translation = Translation::default();
        translation.programs = plan::programs_of(&lines);
        for line in &lines {
            let position = format!("{}:{}", self.file, line.entry.line);
            translation.add(position, line.name.clone(), &line.spec, line.is_paused, line.entry.warnings.clone());
            translation.warnings.extend(line.warnings.iter().cloned());
        }
        for error in &input.errors {
            translation.leave_out(format!("{}:{}", self.file, error.line), error.message.clone());
        }
        let written = self.destination.files(&translation);
        let is_written = |file: &str| written.iter().any(|(path, _)| path == std::path::Path::new(file));
        let mut conflicts = Vec::new();
        for (name, task) in old.iter().filter(|(name, _)| !self.take_over && !translation.has_task(name)) {
            let file = task.document.file_name();
            if let Some(queue) = planner.other_queue(&task.value.spec).filter(|_| is_written(file)) {
                conflicts.push(format!("{file} has the task {name:?} of the queue {queue}"));
            }
        }
        let hint = "give a directory as --output, or overwrite the file with --take-over";
        self.fail_on_errors(Code::TaskExists, &conflicts).map_err(|failure| failure.with_hint(hint))?;
        for name in planner.left_over(&lines).into_iter().filter(|name| planner.why_kept(name).is_none()) {
            let file = old[name].document.file_name();
            if !is_written(file) {
                translation.left_over.insert(file.to_owned());
            }
        }
        output.notes(&planner.suggestions(&lines));
        self.destination.write(translation, self.queue.as_deref(), output)
    }

    /// Returns the name that identifies this crontab, and so the tasks that `--prune` may delete. Piped input has no
    /// path to use.
    fn source(&self) -> Result<String, Failure> {
        let is_piped = self.file == "-" || self.file.starts_with("/dev/");
        let default_name = if is_piped { self.user.as_ref() } else { Some(&self.file) };
        let default_name = default_name.filter(|name| name.len() <= limits::LABEL_BYTES);
        self.source.as_ref().or(default_name).cloned().ok_or_else(|| {
            let why =
                format!("standard input, or a path longer than {} bytes, cannot name a crontab", limits::LABEL_BYTES);
            Failure::usage(format!("{why}: give a name with --source"))
        })
    }

    /// Returns other ways to write the crontab's path, if that path is its name.
    fn other_spellings(&self) -> Vec<String> {
        let is_named_by_path = self.source.is_none() && self.source().is_ok_and(|source| source == self.file);
        let Some(absolute) = std::fs::canonicalize(&self.file).ok().filter(|_| is_named_by_path) else {
            return Vec::new();
        };
        let mut paths = vec![absolute.display().to_string()];
        if let Some(relative) = std::env::current_dir().ok().and_then(|here| absolute.strip_prefix(here).ok()) {
            paths.extend(["", "./"].map(|start| format!("{start}{}", relative.display())));
        }
        paths.retain(|path| *path != self.file && path.len() <= limits::LABEL_BYTES);
        paths
    }

    /// Parses and validates all lines.
    fn read(&self, source: String, output: &mut Output) -> Result<Input, Failure> {
        let tz = self.tz.as_deref().unwrap_or("UTC");
        let clock = Clock::new(zone::find(tz)?);
        let start_at = self.start_at.map(|when| clock.future(when));
        if let Some(start_at) = start_at.filter(|start_at| *start_at < clock.now) {
            return Err(Failure::usage(format!("--start-at {start_at} has passed: give a later time, or none")));
        }
        self.queue.iter().try_for_each(|queue| campanile_server::check_queue(queue, &Default::default()))?;
        let text = read_text(&self.file)?;
        let lines = match &self.user {
            Some(user) => crontab::parse_for_user(user, &text, tz, self.dst),
            None if self.system => crontab::parse_system(&text, tz, self.dst),
            None => {
                crontab::parse(&text, tz, self.dst, self.exec || self.queue.is_some() || self.destination.is_given())
            }
        };
        // Agents have the same limits for a command as nodes.
        let check = |entry: Entry| {
            let mut spec = task_of(&entry);
            spec.labels.insert(campanile_model::CRONTAB_LABEL.into(), source.clone());
            unify_urls(&mut spec);
            match check_definition(&entry.name, &spec, clock.now) {
                Ok(()) => Ok(entry),
                Err(rejection) => Err(LineError { line: entry.line, message: rejection.message }),
            }
        };
        let mut entries = Vec::new();
        let mut errors = Vec::new();
        for parsed in lines {
            match parsed.and_then(check) {
                Ok(entry) => entries.push(entry),
                Err(error) => errors.push(error),
            }
        }
        if self.tz.is_none()
            && let Some(first) = entries.iter().find(|entry| !entry.has_own_zone)
        {
            let why =
                format!("{}:{}: the line has no time zone, and cron uses that of its machine", self.file, first.line);
            let hint =
                "give --tz UTC, or the zone that `timedatectl` shows on that machine, such as --tz Europe/Berlin";
            return Err(Failure::usage(why).with_hint(hint));
        }
        let is_moved = |entry: &&mut Entry| {
            let is_command = matches!(entry.job, Job::Command { .. });
            let has_other_zone =
                matches!(&entry.schedule, Schedule::Cron { time_zone, .. } if !zone::is_same(time_zone, tz));
            is_command && has_other_zone
        };
        if let Some(first) = entries.iter_mut().find(is_moved) {
            first.warnings.push(format!(
                "CRON_TZ= differs from {tz}, and the cron of Debian and Ubuntu ignores it; for such a cron, remove it \
                 and give the machine's zone as --tz"
            ));
        }
        let is_finished = text.trim_end_matches([' ', '\t']).ends_with(['\n', '\r']);
        let unfinished_line = (!is_finished).then(|| text.lines().flat_map(|line| line.split('\r')).count());
        let input = Input { source, entries, errors, unfinished_line, start_at, now: clock.now };
        if let Some(doubt) = input.doubt().filter(|_| input.errors.is_empty()) {
            output.note(&format!("warning: {}: {doubt}", self.file));
        }
        Ok(input)
    }

    fn fail_on_errors(&self, code: Code, errors: &[String]) -> Result<(), Failure> {
        if errors.is_empty() {
            return Ok(());
        }
        Err(Failure::rejected(code, format!("{}: nothing was imported\n  {}", self.file, errors.join("\n  "))))
    }
}
