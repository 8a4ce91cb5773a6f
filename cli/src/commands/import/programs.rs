//! Updates the agents' file of programs. It keeps what people have added there, and never prints a variable's value.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use campanile_definitions::documents::to_yaml;
use campanile_model::{DEFAULT_NAMESPACE, ExecTarget, Json};
use serde_json::json;

use super::super::failure::Failure;
use super::super::output::{Output, excerpt};
use super::super::words::shell_word;
use super::super::worker::programs::{Entry as Program, ProgramFile, cron_environment, read_file};
use super::destination::Destination;

/// The agent's variables that a new program gets. Cron passes on none of its own secrets either.
pub const INHERITED: [&str; 3] = ["LANG", "PATH", "TZ"];
const CRON_UMASK: &str = "022";
/// The least `--concurrency` that is suggested. Cron starts all jobs at once, also beside their earlier runs.
const MIN_CONCURRENCY: usize = 20;

/// Programs by task.
pub type Programs = BTreeMap<String, Program>;

/// Returns an imported command with the settings of the old one that its source does not state.
pub fn merged(old: &ExecTarget, new: &ExecTarget) -> ExecTarget {
    let ExecTarget { argv, shell, env, cwd, user, .. } = new.clone();
    // A crontab sets the directory only by `HOME`. A CronJob, whose command needs no shell, has a field for it.
    let added_cwd = old.cwd.clone().filter(|cwd| shell && old.env.get("HOME") != Some(cwd));
    let has_new_home = env.get("HOME") != old.env.get("HOME");
    let cwd = if has_new_home { cwd.or(added_cwd) } else { added_cwd.or(cwd) };
    ExecTarget { argv, shell, env, cwd, user: user.or_else(|| old.user.clone()), ..old.clone() }
}

/// Returns the program for an imported command. `needed` are further variables that it must get from the agent.
pub fn updated(old: Option<&Program>, exec: &ExecTarget, needed: &[String]) -> Program {
    let mut program = match old {
        Some(old) => Program { exec: merged(&old.exec, exec), ..old.clone() },
        None => {
            Program { exec: exec.clone(), inherit: Some(INHERITED.map(String::from).to_vec()), keep_processes: false }
        }
    };
    if let Some(inherit) = &mut program.inherit {
        for name in needed {
            if !inherit.contains(name) {
                inherit.push(name.clone());
            }
        }
    }
    program
}

/// Returns the program for a new line of a crontab, which gets the process that cron gave it.
pub fn like_cron(exec: &ExecTarget) -> Program {
    let names: Vec<String> = cron_environment::read().into_keys().collect();
    let exec = ExecTarget { umask: Some(CRON_UMASK.to_owned()), ..exec.clone() };
    Program { keep_processes: true, ..updated(None, &exec, &names) }
}

/// Returns the names of the variables that differ between two commands.
pub fn changed_variables<'a>(old: &'a ExecTarget, new: &'a ExecTarget) -> BTreeSet<&'a String> {
    old.env.keys().chain(new.env.keys()).filter(|name| old.env.get(*name) != new.env.get(*name)).collect()
}

/// Returns the fields that an import changes.
pub fn changes(old: &Program, new: &Program) -> Vec<String> {
    let fields = [
        ("argv", old.exec.argv != new.exec.argv),
        ("shell", old.exec.shell != new.exec.shell),
        ("cwd", old.exec.cwd != new.exec.cwd),
        ("user", old.exec.user != new.exec.user),
        ("inherit", old.inherit != new.inherit),
    ];
    let fields = fields.into_iter().filter(|(_, differs)| *differs).map(|(field, _)| field.to_owned());
    fields.chain(changed_variables(&old.exec, &new.exec).into_iter().map(|name| format!("env.{name}"))).collect()
}

impl Destination {
    pub fn read_programs(&self) -> Result<ProgramFile, Failure> {
        self.path().map_or(Ok(()), |path| self.check_not_programs(path))?;
        match &self.programs {
            Some(path) if has_content(path) => read_file(&path.display().to_string()),
            _ => Ok(ProgramFile::default()),
        }
    }

    /// Writes the file, if one was asked for. The programs of other tasks stay in it, because those tasks may still be
    /// scheduled, or have runs that wait.
    pub fn write_programs(
        &self,
        programs: &Programs,
        queue: Option<&str>,
        namespace: &str,
        output: &mut Output,
    ) -> Result<(), Failure> {
        let (Some(path), Some(queue)) = (&self.programs, queue) else { return Ok(()) };
        let name = path.display().to_string();
        let old = self.read_programs()?;
        let mut file = old.clone();
        file.programs.extend(programs.clone());
        if file != old || !has_content(path) {
            let content = json!(file);
            let text = match path.extension().unwrap_or_default().to_ascii_lowercase().to_str() {
                Some("json") => format!("{content:#}\n"),
                Some("toml") => toml::to_string(&file).map_err(|error| Failure::failed(format!("{name}: {error}")))?,
                _ => format!("{}\n", to_yaml(&Json::from_value(&content)).trim_end()),
            };
            let is_addition = old.programs.iter().all(|(task, program)| file.programs[task] == *program);
            if !is_addition {
                self.check_force(&format!("the import changes programs in {name}"))?;
            } else if has_comments(path) {
                self.check_force(&format!("the import would remove the comments of {name}"))?;
            }
            write(path, &text).map_err(|error| Failure::unreadable(&name, &error))?;
            output.note(&format!("wrote {name}; a running agent reloads it"));
        }
        let concurrency = file.programs.len().max(MIN_CONCURRENCY);
        let path = shell_word(&name);
        let mut options = format!("--queue {queue} --programs {path} --concurrency {concurrency} --outlast-outages");
        if programs.values().any(|program| program.keep_processes) {
            options.push_str(" --allow-setuid --cron-environment");
        }
        if namespace != DEFAULT_NAMESPACE {
            options.push_str(&format!(" --namespace {namespace}"));
        }
        output.note(&format!("start an agent with `campanile worker run {options}`"));
        let others: Vec<String> = old.programs.into_keys().filter(|task| !programs.contains_key(task)).collect();
        if !others.is_empty() {
            output.note(&format!("{name} keeps the programs of other tasks: {}", excerpt(&others.join(", "))));
        }
        Ok(())
    }
}

fn has_content(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.len() > 0)
}

fn has_comments(path: &Path) -> bool {
    let has_comment = |text: String| text.lines().any(|line| line.trim_start().starts_with('#'));
    has_content(path) && std::fs::read_to_string(path).is_ok_and(has_comment)
}

/// Writes a file in one step where that is possible, so that an agent never reads a part of it.
fn write(path: &Path, text: &str) -> io::Result<()> {
    if path.exists() && !path.is_file() {
        return std::fs::write(path, text);
    }
    // A mounted file cannot be replaced, nor one of another user or in a directory that is closed to this one.
    let obstacles = [ErrorKind::PermissionDenied, ErrorKind::ResourceBusy, ErrorKind::ReadOnlyFilesystem];
    match replace(path, text) {
        Err(error) if path.exists() && obstacles.contains(&error.kind()) => std::fs::write(path, text),
        result => result,
    }
}

/// An old file keeps its owner and its mode. Only the owner can read a new one: variables may be secrets.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    let directory = path.parent().unwrap_or(Path::new("/"));
    std::fs::create_dir_all(directory)?;
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    if let Ok(old) = path.metadata() {
        fchown(file.as_file(), Some(old.uid()), Some(old.gid()))?;
        file.as_file().set_permissions(old.permissions())?;
    }
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(&path).map(drop).map_err(|error| error.error)
}
