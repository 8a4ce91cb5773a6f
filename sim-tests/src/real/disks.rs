//! Gives each node a tmpfs as its data directory, small enough for the `disk_full` fault to fill.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use campanile_model::NodeId;

/// Enough for the writes of a short run plus the node's minimum free space.
const SIZE: &str = "256m";
const MIN_FREE: &str = "32MiB";
/// The name of the file that fills the disk.
const BALLAST: &str = "ballast";

/// The mounted file systems. Dropping this value unmounts them.
pub struct Disks {
    mounted: Vec<PathBuf>,
}

impl Disks {
    /// Mounts one file system on each directory, given in order of node id. The error says why mounting is not
    /// possible.
    pub fn mount(data_dirs: &[PathBuf]) -> Result<Self, String> {
        unmount_stale();
        let mut disks = Self { mounted: Vec::new() };
        let no_disk = |error: String| format!("cannot give the nodes their own disks on this machine: {error}");
        for data_dir in data_dirs {
            fs::create_dir_all(data_dir)
                .map_err(|error| no_disk(format!("creating {}: {error}", data_dir.display())))?;
            let options = format!("size={SIZE},mode=0755");
            let name = format!("{MOUNT_PREFIX}{}", std::process::id());
            run(Command::new("mount").args(["-t", "tmpfs", "-o", &options, &name]).arg(data_dir)).map_err(no_disk)?;
            disks.mounted.push(data_dir.clone());
        }
        Ok(disks)
    }

    /// Returns the `serve` flags that lower the minimum free space to suit a small disk.
    pub fn serve_args() -> Vec<String> {
        vec!["--min-free-disk".into(), MIN_FREE.into()]
    }

    fn ballast(&self, node: NodeId) -> Option<PathBuf> {
        let index = usize::try_from(node.0).ok()?.checked_sub(1)?;
        Some(self.mounted.get(index)?.join(BALLAST))
    }

    /// Fills the node's disk to the last byte.
    pub fn fill(&self, node: NodeId) -> io::Result<()> {
        let Some(path) = self.ballast(node) else { return Ok(()) };
        let mut ballast = File::create(path)?;
        // Write large chunks first, then fill the remainder with smaller ones.
        for chunk_size in [1 << 20, 1 << 12, 1] {
            let zeros = vec![0; chunk_size];
            loop {
                match ballast.write(&zeros) {
                    Ok(_) => {}
                    Err(error) if error.kind() == io::ErrorKind::StorageFull => break,
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Frees the space that `fill` used.
    pub fn free(&self, node: NodeId) -> io::Result<()> {
        match self.ballast(node).map(fs::remove_file) {
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for data_dir in &self.mounted {
            unmount(data_dir);
        }
    }
}

/// The prefix of each mount's name. The id of the owning process follows it.
const MOUNT_PREFIX: &str = "campanile-sim-";

/// Unmounts the disks of processes that were killed before they could clean up.
fn unmount_stale() {
    let Ok(mounts) = fs::read_to_string("/proc/mounts") else { return };
    for line in mounts.lines() {
        let mut columns = line.split(' ');
        let (Some(name), Some(data_dir)) = (columns.next(), columns.next()) else { continue };
        let Some(pid) = name.strip_prefix(MOUNT_PREFIX).and_then(|pid| pid.parse::<u32>().ok()) else { continue };
        if !Path::new(&format!("/proc/{pid}")).exists() {
            unmount(Path::new(data_dir));
        }
    }
}

/// Unmounts lazily, because an exiting process may still have a file open. Ignores errors, since no caller can report
/// them.
fn unmount(data_dir: &Path) {
    let _ = run(Command::new("umount").arg("--lazy").arg(data_dir));
}

fn run(command: &mut Command) -> Result<(), String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().map_err(|error| format!("{program}: {error}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(stderr.trim().lines().next().unwrap_or_default().to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_rejects_writes_until_freed_and_unmounts_on_drop() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().join("node-1");
        let disks = match Disks::mount(std::slice::from_ref(&data_dir)) {
            Ok(disks) => disks,
            Err(why) => return campanile_bench::skip::unsupported(why),
        };
        let write = || fs::write(data_dir.join("some"), [1; 5000]);
        write().unwrap();
        fs::remove_file(data_dir.join("some")).unwrap();
        disks.fill(NodeId(1)).unwrap();
        assert_eq!(write().unwrap_err().kind(), io::ErrorKind::StorageFull);
        disks.free(NodeId(1)).unwrap();
        // Freeing twice is harmless.
        disks.free(NodeId(1)).unwrap();
        write().unwrap();
        drop(disks);
        assert_eq!(fs::read_dir(&data_dir).unwrap().count(), 0);
    }
}
