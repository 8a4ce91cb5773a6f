//! The option `-f`, which names definition files.

use std::path::PathBuf;

use campanile_definitions::files::{self, File, STDIN};
use clap::Args;

#[derive(Debug, Args)]
pub struct Sources {
    /// A YAML, JSON or TOML file, a directory of them, or - for standard input; may be repeated
    #[arg(short = 'f', long = "file", value_name = "FILE|DIR|-", required = true, num_args = 1..)]
    paths: Vec<PathBuf>,
}

impl Sources {
    pub fn has_stdin(&self) -> bool {
        self.paths.iter().any(|path| path.as_os_str() == STDIN)
    }

    pub fn read(&self) -> Vec<File> {
        files::read_all(&self.paths)
    }
}
