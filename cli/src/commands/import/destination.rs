//! The files that an import writes.

use std::path::{Path, PathBuf};

use clap::Args;

use super::super::failure::Failure;

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("written").args(["output", "programs"]).multiple(true))]
pub struct Destination {
    /// Write definitions for `apply`, without calling a cluster: to one .yaml file, to a directory with a file for each
    /// task, or to standard output (-)
    #[arg(short, long, alias = "out", value_name = "PATH")]
    output: Option<PathBuf>,
    /// Write the commands to this file for `worker run --programs`, so that agents run them instead of nodes
    #[arg(long, value_name = "FILE", requires = "queue")]
    pub programs: Option<PathBuf>,
    /// Change files that exist; adding programs to a file does not need it
    #[arg(long, requires = "written")]
    force: bool,
}

impl Destination {
    pub fn is_given(&self) -> bool {
        self.output.is_some()
    }

    /// Returns the file or directory for the definitions, unless they go to standard output.
    pub fn path(&self) -> Option<&Path> {
        self.output.as_deref().filter(|path| *path != Path::new("-"))
    }

    pub fn is_one_file(&self) -> bool {
        let extension = self.path().and_then(Path::extension);
        extension.is_some_and(|end| end.eq_ignore_ascii_case("yaml") || end.eq_ignore_ascii_case("yml"))
    }

    /// Fails if a file of definitions is also the file of programs.
    pub fn check_not_programs(&self, file: &Path) -> Result<(), Failure> {
        let absolute = |path: &Path| std::path::absolute(path).ok();
        if absolute(file) == self.programs.as_deref().and_then(absolute) {
            return Err(Failure::usage(format!("--output and --programs would both write {}", file.display())));
        }
        Ok(())
    }

    pub fn check_overwrite(&self, file: &Path, text: &str) -> Result<(), Failure> {
        if std::fs::read(file).is_ok_and(|old| old != text.as_bytes()) {
            self.check_force(&format!("{} exists with other content", file.display()))?;
        }
        Ok(())
    }

    /// Fails with this reason, unless `--force` is given.
    pub fn check_force(&self, why: &str) -> Result<(), Failure> {
        if self.force {
            return Ok(());
        }
        Err(Failure::failed(format!("{why}, so nothing was written")).with_hint("--force allows that"))
    }
}
