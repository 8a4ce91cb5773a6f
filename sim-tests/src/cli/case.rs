//! What a command simulates, and the command line that replays it.

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Args;

use crate::scenario::{self, Scenario};

/// What to simulate: a scenario and, optionally, a planted bug.
#[derive(Clone, Debug, Args)]
pub struct Case {
    /// Scenario file (TOML) [default: one to seven nodes, a minute of random clients, random faults]
    pub scenario: Option<PathBuf>,
    /// Enable this planted bug, to see whether a checker catches it
    #[arg(long, value_name = "NAME")]
    pub planted: Option<String>,
}

impl Case {
    pub fn read(&self) -> Result<Scenario> {
        read_scenario(self.scenario.as_deref())
    }

    /// Returns the command that replays `seed` of this case.
    pub fn replay_command(&self, seed: u64) -> String {
        let mut line = format!("campanile-sim replay --seed {seed}");
        if let Some(commit) = commit() {
            line += &format!(" --build {commit}");
        }
        if let Some(planted) = &self.planted {
            line += &format!(" --planted {planted}");
        }
        if let Some(file) = &self.scenario {
            line += &format!(" {}", shell_quote(&file.display().to_string()));
        }
        line
    }
}

/// Reads a scenario file, or returns the default scenario if there is none.
pub fn read_scenario(file: Option<&Path>) -> Result<Scenario> {
    Ok(match file {
        Some(file) => scenario::read(file)?,
        None => scenario::read_str(scenario::DEFAULT, Path::new("default.toml"))?,
    })
}

/// Quotes a word for the shell, if it needs quoting.
pub fn shell_quote(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+=:@%".contains(c);
    if !word.is_empty() && word.chars().all(plain) { word.into() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Returns the commit that this program was built from. A seed gives a different run in another commit. `make` writes
/// the commit to a file next to the executable, so that a commit that changes no code causes no rebuild.
pub fn commit() -> Option<String> {
    let text = std::fs::read_to_string(std::env::current_exe().ok()?.with_extension("commit")).ok()?;
    Some(text.trim().to_owned()).filter(|commit| !commit.is_empty())
}
