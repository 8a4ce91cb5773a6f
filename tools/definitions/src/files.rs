//! Finds and reads definition files.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const EXTENSIONS: [&str; 4] = ["yaml", "yml", "json", "toml"];
/// The path that stands for standard input.
pub const STDIN: &str = "-";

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

    /// Returns the content as text, or a message that names the file.
    pub fn text(&self) -> Result<String, String> {
        let name = self.path.to_string_lossy();
        let bytes = self.content.as_ref().map_err(|error| format!("{name}: {error}"))?;
        crate::documents::decode(&name, bytes).map_err(|error| error.summary())
    }

    fn from_reader(path: &Path, reader: io::Result<impl Read>) -> Self {
        let content = reader.and_then(campanile_server::files::bytes_from).map_err(|error| error.to_string());
        Self { path: path.to_owned(), content }
    }
}

/// Reads files and directories. Each file is read once, however many paths lead to it.
pub fn read_all(paths: &[PathBuf]) -> Vec<File> {
    let mut search = Search::default();
    for path in paths {
        if path.as_os_str() == STDIN {
            search.files.push(File::from_reader(path, Ok(io::stdin())));
        } else {
            search.visit(path, fs::metadata(path));
        }
    }
    search.files
}

/// Returns whether a file name in lower case has the extension of a definition file.
pub fn has_definition_extension(name: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(_, extension)| EXTENSIONS.contains(&extension))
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
            let is_definition = has_definition_extension(&name) && !name.ends_with(".schema.json");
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
