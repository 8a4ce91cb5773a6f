//! Finds and reads the files that `-f` names.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::Args;

const MAX_FILE_BYTES: u64 = 256 << 20;
const EXTENSIONS: [&str; 4] = ["yaml", "yml", "json", "toml"];
const STDIN: &str = "-";

#[derive(Debug, Args)]
pub struct Sources {
    /// A YAML, JSON or TOML file, a directory of them, or - for standard input; may be repeated
    #[arg(short = 'f', long = "file", value_name = "FILE|DIR|-", required = true, num_args = 1..)]
    paths: Vec<PathBuf>,
}

/// A file's content, or why it cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    pub path: PathBuf,
    pub content: Result<Vec<u8>, String>,
}

impl File {
    pub fn read(path: &Path) -> Self {
        Self::from_reader(path, fs::File::open(path))
    }

    fn from_reader(path: &Path, reader: io::Result<impl Read>) -> Self {
        let mut bytes = Vec::new();
        let content = match reader.and_then(|reader| reader.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)) {
            Ok(length) if length as u64 > MAX_FILE_BYTES => {
                Err(format!("the file is larger than {} MiB; split it", MAX_FILE_BYTES >> 20))
            }
            Ok(_) => Ok(bytes),
            Err(error) => Err(error.to_string()),
        };
        Self { path: path.to_owned(), content }
    }
}

impl Sources {
    pub fn has_stdin(&self) -> bool {
        self.paths.iter().any(|path| path.as_os_str() == STDIN)
    }

    /// Reads every file once, however many paths lead to it.
    pub fn read(&self) -> Vec<File> {
        let mut search = Search::default();
        for path in &self.paths {
            if path.as_os_str() == STDIN {
                search.files.push(File::from_reader(path, Ok(io::stdin())));
            } else {
                search.visit(path, fs::metadata(path));
            }
        }
        search.files
    }
}

#[derive(Default)]
struct Search {
    files: Vec<File>,
    /// The devices and inodes of the files and directories that were read.
    seen: BTreeSet<(u64, u64)>,
}

impl Search {
    fn visit(&mut self, path: &Path, metadata: io::Result<fs::Metadata>) {
        let result = metadata.and_then(|metadata| {
            if !self.seen.insert((metadata.dev(), metadata.ino())) {
                return Ok(());
            }
            if metadata.is_dir() {
                return self.visit_directory(path);
            }
            self.files.push(File::read(path));
            Ok(())
        });
        if let Err(error) = result {
            self.files.push(File { path: path.to_owned(), content: Err(error.to_string()) });
        }
    }

    fn visit_directory(&mut self, directory: &Path) -> io::Result<()> {
        let real_path = directory.canonicalize()?;
        let names = fs::read_dir(directory)?.map(|entry| entry.map(|entry| entry.file_name()));
        for name in names.collect::<io::Result<BTreeSet<_>>>()? {
            let path = directory.join(&name);
            let name = name.to_string_lossy().to_ascii_lowercase();
            // This includes the `..data` of a Kubernetes volume, whose files are read through the links beside it.
            if name.starts_with(['.', '#', '~']) || name.ends_with('~') {
                continue;
            }
            let is_definition = name.rsplit_once('.').is_some_and(|(_, extension)| EXTENSIONS.contains(&extension))
                && !name.ends_with(".schema.json");
            let metadata = fs::metadata(&path);
            let is_wanted = match &metadata {
                // A link to a directory above would bring in that directory's other content.
                Ok(metadata) if metadata.is_dir() => !real_path.starts_with(path.canonicalize()?),
                Ok(metadata) => is_definition && metadata.is_file(),
                Err(error) => is_definition || error.kind() == io::ErrorKind::PermissionDenied,
            };
            if is_wanted {
                self.visit(&path, metadata);
            }
        }
        Ok(())
    }
}
