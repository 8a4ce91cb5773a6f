//! Finds the program for a run, with its environment and its paths on this machine.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use campanile_definitions::files::File;
use campanile_model::ExecTarget;
use campanile_model::api::StepContext;
use campanile_runner::Rules;
use campanile_server::Redactor;

use super::checks::{Problem, check, with_program_found};
use super::{Entry, Section, cron_environment, parse};
use crate::commands::failure::Failure;

/// The agent's own `CAMPANILE_*` variables that programs inherit. The token is not among them.
const SHARED_VARIABLES: [&str; 3] = ["CAMPANILE_ENDPOINT", "CAMPANILE_NAMESPACE", "CAMPANILE_CA"];
/// Variables that are about the agent's own process.
const OWN_VARIABLES: [&str; 3] = ["TRACEPARENT", "TRACESTATE", "NOTIFY_SOCKET"];
/// Variables that a program with its own `user` gets from that user.
const USER_VARIABLES: [&str; 4] = ["HOME", "USER", "LOGNAME", "SHELL"];

/// A program with its whole environment, and with absolute paths.
#[derive(Clone)]
pub struct Resolved {
    pub exec: ExecTarget,
    /// The values that are masked in its log and its error.
    pub secrets: Vec<String>,
    pub keep_processes: bool,
}

#[derive(Default)]
pub struct Programs {
    named: BTreeMap<(Section, String), Resolved>,
    /// The program for all other tasks.
    other: Option<Resolved>,
    /// Whether programs also inherit the variables that cron gives its jobs.
    has_cron_environment: bool,
}

impl Programs {
    /// `argv` is the program for all tasks, unless it is empty.
    pub fn of_command_line(argv: Vec<String>, capture: bool, has_cron_environment: bool) -> Result<Self, Failure> {
        let programs = Self { has_cron_environment, ..Self::default() };
        if argv.is_empty() {
            return Ok(programs);
        }
        let current = absolute(Path::new("."))?;
        let exec = ExecTarget { capture, cwd: Some(current.display().to_string()), ..ExecTarget::new(argv) };
        let other = resolve(Entry { exec, inherit: None, keep_processes: false }, &current, &programs.environment());
        // Such an agent would only fail its queue's runs, one after another.
        with_program_found(&other.exec).map_err(Failure::usage)?;
        Ok(Self { other: Some(other), ..programs })
    }

    /// Returns the variables that programs can inherit.
    fn environment(&self) -> BTreeMap<String, String> {
        let own = std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        own.chain(self.has_cron_environment.then(cron_environment::read).unwrap_or_default()).collect()
    }

    /// Returns the programs of a file in place of those of any earlier one, and their problems on this machine.
    pub fn with_file(&self, file: &File) -> Result<(Self, Vec<Problem>), Failure> {
        let mut directory = absolute(&file.path)?;
        directory.pop();
        let mut named = BTreeMap::new();
        let mut problems = Vec::new();
        let environment = self.environment();
        for listed in parse(file)? {
            let resolved = resolve(listed.entry.clone(), &directory, &environment);
            problems.extend(check(&listed, &resolved.exec, &directory));
            named.insert((listed.section, listed.name), resolved);
        }
        Ok((Self { named, other: self.other.clone(), ..*self }, problems))
    }

    /// Returns the program of the step or undo, or else that of the task, or else the one for all other tasks.
    pub fn find(&self, task: &str, step: Option<&StepContext>) -> Option<&Resolved> {
        let of_step = step.and_then(|step| {
            let section = if step.undo { Section::Undos } else { Section::Steps };
            self.named.get(&(section, format!("{}/{}", step.task, step.step)))
        });
        of_step.or_else(|| self.named.get(&(Section::Programs, task.to_owned()))).or(self.other.as_ref())
    }

    /// Returns the name of the task or step of each program in the file.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &String> {
        self.named.keys().map(|(_, name)| name)
    }

    pub fn takes_any_task(&self) -> bool {
        self.other.is_some()
    }

    pub fn keeps_processes(&self) -> bool {
        self.named.values().any(|program| program.keep_processes)
    }

    /// Identifies the runs that there are programs for, unless there is one for every run.
    pub fn handlers_id(&self) -> Option<String> {
        let mut hash = DefaultHasher::new();
        self.named.keys().for_each(|key| key.hash(&mut hash));
        self.other.is_none().then(|| format!("{:016x}", hash.finish()))
    }

    /// Returns rules that allow all of the programs, which are this machine's own choice.
    pub fn rules(&self) -> Rules {
        let named: BTreeSet<&String> = self.named.values().filter_map(|program| program.exec.user.as_ref()).collect();
        // Under root, the first user is the default.
        let users = named.first().map(|_| "root".to_owned()).into_iter().chain(named.into_iter().cloned()).collect();
        Rules { programs: vec!["/**/*".to_owned(), "/*".to_owned()], users, shell: true }
    }
}

fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    std::path::absolute(path).map_err(|error| Failure::unreadable(&path.to_string_lossy(), &error))
}

/// Returns whether a value is a path on this machine, of a file that need not exist yet. A key may begin with `/` too.
fn is_local_path(value: &str) -> bool {
    let top = Path::new(value).ancestors().filter(|path| path.file_name().is_some()).last();
    top.is_some_and(|top| top.is_absolute() && top.is_dir())
}

/// Adds the agent's environment to a program, and resolves its relative paths against `directory`.
fn resolve(entry: Entry, directory: &Path, environment: &BTreeMap<String, String>) -> Resolved {
    let Entry { mut exec, inherit, keep_processes } = entry;
    let is_inherited = |name: &str| {
        let is_proxy_without_login =
            name == "CAMPANILE_PROXY" && std::env::var(name).is_ok_and(|url| !url.contains('@'));
        (SHARED_VARIABLES.contains(&name) || is_proxy_without_login || !name.starts_with("CAMPANILE_"))
            && !OWN_VARIABLES.contains(&name)
            && (exec.user.is_none() || !USER_VARIABLES.contains(&name))
            && inherit.as_ref().is_none_or(|names| names.iter().any(|listed| listed == name))
    };
    let mut env = environment.clone();
    env.retain(|name, _| is_inherited(name));
    let mut secrets = [Redactor::secrets_in(&exec.env), Redactor::credentials_in(&env)].concat();
    secrets.retain(|value| !is_local_path(value));
    env.append(&mut exec.env);
    env.append(&mut exec.vars);
    let resolve =
        |path: &mut String| *path = directory.join(&*path).components().collect::<PathBuf>().display().to_string();
    exec.argv.iter_mut().take(1).filter(|program| !exec.shell && program.contains('/')).for_each(resolve);
    exec.cwd.iter_mut().for_each(resolve);
    Resolved { exec: ExecTarget { env, ..exec }, secrets, keep_processes }
}
