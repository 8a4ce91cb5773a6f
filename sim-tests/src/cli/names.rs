//! The `planted` and `marks` commands, which list the planted bugs and coverage marks of this program or of
//! `--simulator`.

use std::path::PathBuf;

use anyhow::Result;

use super::child::Simulator;
use super::output::Output;
use super::simulator::{self, CatalogEntry};
use crate::exit::ExitOutcome;
use crate::scenario::nearest;

pub fn planted(executable: Option<PathBuf>, out: Output) -> Result<ExitOutcome> {
    let names = match executable {
        Some(program) => Simulator::new(Some(program))?.names("planted")?,
        None => simulator::planted()?,
    };
    list(&names, out)
}

pub fn marks(executable: Option<PathBuf>, out: Output) -> Result<ExitOutcome> {
    let names = match executable {
        Some(program) => Simulator::new(Some(program))?.names("marks")?,
        None => simulator::marks()?,
    };
    list(&names, out)
}

fn list(names: &[CatalogEntry], out: Output) -> Result<ExitOutcome> {
    let width = names.iter().map(|named| named.name.len()).max().unwrap_or(0);
    out.print(names, |names| {
        names.iter().map(|CatalogEntry { name, about }| format!("{name:width$}  {about}\n")).collect()
    })?;
    Ok(ExitOutcome::Passed)
}

/// Fails if `given` is not a known planted bug, and suggests the closest name.
pub fn check_planted(given: &str, known: &[CatalogEntry]) -> Result<()> {
    if known.iter().any(|named| named.name == given) {
        return Ok(());
    }
    let near = nearest(given, known.iter().map(|named| named.name.as_str()));
    let suggestion = near.map_or(String::new(), |near| format!("did you mean {near:?}? "));
    anyhow::bail!(
        "unknown planted bug {given:?}; {suggestion}`campanile-sim planted` lists them, and `campanile-sim mutate` \
         generates simple bugs such as a negated condition, a changed constant or a dropped statement"
    )
}
