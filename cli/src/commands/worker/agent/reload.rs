//! Keeps an agent's programs up to date with their file. A reload must never affect a running program, and a bad file
//! must never replace a good one.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use campanile_client::JobFilter;
use campanile_definitions::files::{File, STDIN};
use campanile_definitions::{documents, sanitize};
use campanile_model::api::ClaimedAttempt;
use campanile_runner::Commands;
use tokio::signal::unix::Signal;
use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::super::programs::resolve::Programs;
use crate::commands::failure::Failure;
use crate::process;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long new content must stay the same before it counts. Until then, it may be half-written.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// How often a run waits that long for a file that keeps changing.
const SETTLE_TRIES: usize = 4;

/// One version of the programs, and a runner that allows their users.
#[derive(Clone)]
pub struct Loaded {
    pub programs: Arc<Programs>,
    pub commands: Commands,
}

pub struct Reloader {
    executable: PathBuf,
    allows_setuid: bool,
    /// `None` unless there is a file that can be read again, which a pipe cannot.
    watched: Option<Mutex<Watched>>,
    loaded: watch::Sender<Loaded>,
    filter: watch::Sender<JobFilter>,
}

struct Watched {
    /// The content that was last loaded or refused.
    seen: File,
    /// Whether the loaded content ends in the middle of a line, as some editors leave it.
    ends_midline: bool,
}

impl Reloader {
    /// Adds the programs of the file, if there is one, to that of the command line.
    pub fn new(mut programs: Programs, path: Option<&str>, allows_setuid: bool) -> Result<Self, Failure> {
        let mut watched = None;
        if let Some(path) = path {
            let file = match path {
                STDIN => File { path: path.into(), content: Ok(documents::read_text(path)?.into_bytes()) },
                _ => File::read(Path::new(path)),
            };
            programs = load(&programs, &file)?;
            if path != STDIN && file.path.is_file() {
                watched = Some(Mutex::new(Watched { ends_midline: ends_midline(&file), seen: file }));
            }
        }
        let executable = process::running_exe().map_err(|error| Failure::unreadable("this executable", &error))?;
        let commands = Commands::for_agent(executable.clone(), programs.rules(), allows_setuid);
        let programs = Arc::new(programs);
        let filter = watch::Sender::new(filter_of(programs.clone()));
        Ok(Self {
            executable,
            allows_setuid,
            watched,
            loaded: watch::Sender::new(Loaded { programs, commands }),
            filter,
        })
    }

    pub fn loaded(&self) -> Loaded {
        self.loaded.borrow().clone()
    }

    pub fn filters(&self) -> watch::Receiver<JobFilter> {
        self.filter.subscribe()
    }

    /// Returns the programs that the file has now.
    pub async fn latest(&self) -> Loaded {
        self.reload(false).await;
        self.loaded()
    }

    /// Reloads the file after a change, and on each signal. Never returns.
    pub async fn follow(self: Arc<Self>, mut hangups: Signal) {
        loop {
            let is_forced = tokio::select! {
                Some(()) = hangups.recv() => true,
                () = sleep(CHECK_INTERVAL) => false,
            };
            if is_forced && self.watched.is_none() {
                tracing::info!("ignoring SIGHUP: there is no program file to read again");
            }
            self.reload(is_forced).await;
        }
    }

    async fn reload(&self, is_forced: bool) {
        let Some(watched) = &self.watched else { return };
        let mut watched = watched.lock().await;
        let Some(file) = read_settled(&watched.seen).await else { return };
        if file == watched.seen && !is_forced {
            return;
        }
        let result = if ends_midline(&file) && !watched.ends_midline && !is_forced {
            let why = "the last line has no line break, so it may be half-written; add one, or send SIGHUP";
            Err(Failure::failed(why).at(&file.path.to_string_lossy()))
        } else {
            let old = self.loaded().programs;
            let file = file.clone();
            let Ok(result) = spawn_blocking(move || load(&old, &file)).await else { return };
            result
        };
        match result {
            Ok(programs) => {
                watched.ends_midline = ends_midline(&file);
                self.replace(Arc::new(programs));
            }
            Err(failure) => {
                let why = sanitize(failure.detail(), false);
                tracing::warn!("keeping the old programs until their file is corrected: {why}");
            }
        }
        watched.seen = file;
    }

    fn replace(&self, programs: Arc<Programs>) {
        let Loaded { programs: old, mut commands } = self.loaded();
        if programs.rules() != old.rules() {
            // The old runner exits after its last program.
            commands = Commands::for_agent(self.executable.clone(), programs.rules(), self.allows_setuid);
        }
        if programs.handlers_id() != old.handlers_id() {
            self.filter.send_replace(filter_of(programs.clone()));
        }
        let count = programs.names().len();
        self.loaded.send_replace(Loaded { programs, commands });
        tracing::info!(programs = count, "reloaded the program file");
    }
}

/// Reads the programs of a file, and logs their problems.
fn load(old: &Programs, file: &File) -> Result<Programs, Failure> {
    let (programs, problems) = old.with_file(file)?;
    for problem in problems {
        if problem.is_fault {
            tracing::warn!("{}; until then, its runs will fail", problem.message);
        } else {
            tracing::warn!("{}", problem.message);
        }
    }
    let owner = file.path.metadata().map_or(0, |file| file.uid());
    if owner != 0 && rustix::process::geteuid().is_root() {
        tracing::warn!(
            "{} belongs to the user with id {owner}, but this agent is root, and so is each program without `user`; \
             run the agent as that user",
            file.path.display()
        );
    }
    if programs.keeps_processes() && std::env::var_os("INVOCATION_ID").is_some() {
        tracing::warn!(
            "systemd kills what `keep_processes` leaves running when the agent's unit stops, unless that has \
             KillMode=process and Delegate=no"
        );
    }
    Ok(programs)
}

/// Reads a file again until it is the same twice. Returns `None` if it keeps changing.
async fn read_settled(seen: &File) -> Option<File> {
    let mut last = None;
    for _ in 0..SETTLE_TRIES {
        let path = seen.path.clone();
        // A slow disk must not delay heartbeats.
        let file = spawn_blocking(move || File::read(&path)).await.ok()?;
        if file == *seen || last.as_ref() == Some(&file) {
            return Some(file);
        }
        last = Some(file);
        sleep(SETTLE_TIME).await;
    }
    None
}

/// YAML that is cut off there is often valid, with half a command.
fn ends_midline(file: &File) -> bool {
    file.content.as_ref().is_ok_and(|bytes| bytes.last().is_some_and(|last| !b"\n]}".contains(last)))
}

fn filter_of(programs: Arc<Programs>) -> JobFilter {
    let id = programs.handlers_id();
    let takes = move |run: &ClaimedAttempt| programs.find(&run.task, run.workflow.as_ref()).is_some();
    JobFilter { id, takes: Arc::new(takes) }
}
