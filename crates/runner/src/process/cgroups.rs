//! Cgroups v2. If the node may create cgroups, each program gets its own. All the program's descendants then share its
//! memory and process limits, and are killed together even if they have detached.
//!
//! ```text
//! the node's cgroup
//! ├── campanile-node            the node and its runners, if they had to be moved to a leaf
//! └── campanile-commands-…      one for each runner
//!     └── 1, 2 …                one for each program
//! ```
//!
//! A run must never fail because cgroups are unavailable: the runner falls back to `setrlimit(2)`.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use campanile_model::ExecLimits;
use nix::poll::poll;
use nix::unistd::{Pid, Uid, getpid};

use crate::program::Isolation;

const NODE_CGROUP: &str = "campanile-node";
const RUNNER_PREFIX: &str = "campanile-commands-";

const PROCESSES: &str = "cgroup.procs";
const KILL: &str = "cgroup.kill";
const CONTROLLERS: [&str; 2] = ["memory", "pids"];
/// Attempts to enable the controllers. A process that starts while its cgroup is being emptied makes an attempt fail.
const TRIES: usize = 10;
/// How often a starting runner checks that the stale processes that it killed are gone. The checks are `KILL_POLL_MS`
/// apart.
const KILL_POLLS: usize = 250;
pub const KILL_POLL_MS: u8 = 2;

/// The cgroups of a runner's programs.
pub struct Cgroups {
    /// Their parent cgroup, or `None` if cgroups are unavailable.
    dir: Option<PathBuf>,
    last_id: u64,
    isolation: Isolation,
    /// Whether `isolation` still has to be reported to the node.
    needs_report: bool,
    has_failed: bool,
}

impl Cgroups {
    /// Detects which cgroup features the node may use, and kills the processes that dead runners left behind.
    pub fn init() -> Self {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let Some(node) = find_node_cgroup(&read("/proc/self/cgroup"), &read("/proc/self/mountinfo")) else {
            return Self::new(None, Some("cgroups v2 is not available".into()));
        };
        match create_runner_cgroup(&node) {
            Ok(dir) => {
                remove_stale(&node);
                let enabled = enable_controllers(&node).and_then(|()| enable_controllers(&dir));
                Self::new(Some(dir), enabled.err().map(|error| error.to_string()))
            }
            Err(error) => Self::new(None, Some(format!("the node cannot create cgroups: {error}"))),
        }
    }

    fn new(dir: Option<PathBuf>, caveat: Option<String>) -> Self {
        let cgroup = dir.as_ref().map(|dir| dir.display().to_string());
        let isolation = Isolation { cgroup, enforces_limits: caveat.is_none(), caveat };
        Self { dir, last_id: 0, isolation, needs_report: true, has_failed: false }
    }

    /// Returns the path of the parent cgroup, if there is one.
    pub fn path(&self) -> Option<&str> {
        self.isolation.cgroup.as_deref()
    }

    /// Returns the isolation method if the node has not been sent the current one.
    pub fn take_report(&mut self) -> Option<Isolation> {
        std::mem::take(&mut self.needs_report).then(|| self.isolation.clone())
    }

    /// Creates a cgroup for a program with these limits. Returns `None` if that is not possible.
    pub fn create(&mut self, limits: &ExecLimits) -> Option<Cgroup> {
        self.last_id += 1;
        let dir = self.dir.as_ref()?.join(self.last_id.to_string());
        match Cgroup::create(dir, self.isolation.enforces_limits.then_some(limits)) {
            Ok(cgroup) => Some(cgroup),
            Err(error) => {
                self.record_failure(&error);
                None
            }
        }
    }

    /// Records that a program runs without a cgroup. Only the first failure is reported to the node.
    pub fn record_failure(&mut self, error: &io::Error) {
        if !self.has_failed {
            self.has_failed = true;
            self.needs_report = true;
            self.isolation.caveat = Some(format!("a command ran without a cgroup: {error}"));
        }
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        if let Some(dir) = &self.dir {
            remove(dir);
        }
    }
}

/// The cgroup of one program. Dropping this value removes the cgroup.
pub struct Cgroup {
    dir: PathBuf,
    /// Whether the cgroup limits the program's memory and processes.
    pub enforces_limits: bool,
}

impl Cgroup {
    fn create(dir: PathBuf, limits: Option<&ExecLimits>) -> io::Result<Self> {
        fs::create_dir(&dir)?;
        let cgroup = Self { dir, enforces_limits: limits.is_some() };
        if let Some(mib) = limits.and_then(|limits| limits.memory_mib) {
            cgroup.set("memory.max", u64::from(mib) << 20)?;
            // On OOM, kill the whole cgroup: a partly killed program would misbehave.
            cgroup.set("memory.oom.group", 1)?;
            // The file is missing on systems without swap.
            let _ = cgroup.set("memory.swap.max", 0);
        }
        if let Some(processes) = limits.and_then(|limits| limits.processes) {
            cgroup.set("pids.max", processes.into())?;
        }
        Ok(cgroup)
    }

    fn set(&self, file: &str, value: u64) -> io::Result<()> {
        fs::write(self.dir.join(file), value.to_string())
    }

    /// Moves a process into this cgroup. Its future children inherit the cgroup.
    pub fn add(&self, process: Pid) -> io::Result<()> {
        self.set(PROCESSES, process.as_raw() as u64)
    }

    pub fn processes(&self) -> Vec<Pid> {
        let processes = fs::read_to_string(self.dir.join(PROCESSES)).unwrap_or_default();
        processes.lines().filter_map(|line| line.parse().ok()).map(Pid::from_raw).collect()
    }

    pub fn kill(&self) {
        let _ = fs::write(self.dir.join(KILL), "1");
    }

    /// Kills every process in this cgroup. Returns whether it was already empty.
    pub fn clear(&self) -> bool {
        clear(&self.dir)
    }

    /// Returns `Some` if the OOM killer killed a process here: `true` if this cgroup hit its own limit, `false` if
    /// memory ran out elsewhere.
    pub fn oom_kill(&self) -> Option<bool> {
        let events = fs::read_to_string(self.dir.join("memory.events")).unwrap_or_default();
        (counter(&events, "oom_kill") > 0).then(|| counter(&events, "oom") > 0)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        remove(&self.dir);
    }
}

/// Kills every process in a cgroup and its descendants. Returns whether it was already empty.
pub fn clear(cgroup: &Path) -> bool {
    let events = fs::read_to_string(cgroup.join("cgroup.events")).unwrap_or_default();
    let is_empty = counter(&events, "populated") == 0;
    if !is_empty {
        let _ = fs::write(cgroup.join(KILL), "1");
    }
    is_empty
}

/// Removes a cgroup and any that programs have created in it. A cgroup that still has processes stays.
pub fn remove(cgroup: &Path) {
    children(cgroup).for_each(|inner| remove(&inner));
    let _ = fs::remove_dir(cgroup);
}

fn children(cgroup: &Path) -> impl Iterator<Item = PathBuf> {
    let files = fs::read_dir(cgroup).into_iter().flatten().flatten();
    files.filter(|file| file.file_type().is_ok_and(|kind| kind.is_dir())).map(|file| file.path())
}

/// Reads the value of `key` from lines of the form `key value`. A missing key counts as 0.
fn counter(text: &str, key: &str) -> u64 {
    let number = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse().ok());
    number.unwrap_or_default()
}

/// Finds the node's cgroup directory from the contents of `/proc/self/cgroup` and `/proc/self/mountinfo`.
fn find_node_cgroup(cgroup: &str, mounts: &str) -> Option<PathBuf> {
    let cgroup = Path::new(cgroup.lines().find_map(|line| line.strip_prefix("0::"))?);
    // An earlier runner may have moved the node into the leaf cgroup.
    let cgroup = if cgroup.ends_with(NODE_CGROUP) { cgroup.parent()? } else { cgroup };
    mounts.lines().find_map(|line| {
        let (mount, kind) = line.split_once(" - ")?;
        let mut fields = mount.split(' ').skip(3).map(unescape);
        let root = fields.next()?;
        let point = fields.next()?;
        let relative = cgroup.strip_prefix(root).ok()?;
        // A cgroup outside the container is not visible from inside.
        let is_visible = relative.components().all(|part| part != Component::ParentDir);
        (kind.starts_with("cgroup2 ") && is_visible).then(|| Path::new(&point).join(relative))
    })
}

/// Decodes the octal escapes, such as `\040`, in a `mountinfo` path.
fn unescape(field: &str) -> String {
    let mut parts = field.split('\\');
    let mut path = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_at_checked(3).map(|(digits, rest)| (u8::from_str_radix(digits, 8), rest)) {
            Some((Ok(byte), rest)) => {
                path.push(byte.into());
                path.push_str(rest);
            }
            _ => {
                path.push('\\');
                path.push_str(part);
            }
        }
    }
    path
}

/// Creates the parent cgroup for this runner's programs.
fn create_runner_cgroup(node: &Path) -> io::Result<PathBuf> {
    if !is_delegated(node) {
        return Err(io::Error::other("its systemd unit lacks Delegate=yes"));
    }
    let dir = node.join(format!("{RUNNER_PREFIX}{}", identity(getpid().as_raw()).ok_or(ErrorKind::NotFound)?));
    fs::create_dir(&dir)?;
    if !dir.join(KILL).exists() {
        remove(&dir);
        return Err(io::Error::other("the kernel is older than 5.14"));
    }
    Ok(dir)
}

/// Returns whether the node may manage its cgroup. A systemd unit needs `Delegate=yes`; without it, systemd would stop
/// the whole service when one command ran out of memory.
fn is_delegated(cgroup: &Path) -> bool {
    let is_unit = cgroup.extension().is_some_and(|kind| kind == "service" || kind == "scope" || kind == "slice");
    let has_xattr = |name: &str| rustix::fs::getxattr(cgroup, name, &mut [0_u8; 8]).is_ok();
    // Before systemd 251 only root could read the attribute, so fall back to ownership. The system manager gives a
    // unit's cgroup to the unit's user only if it is delegated. A user manager's cgroups always belong to the user, so
    // they prove nothing.
    let is_owned = || {
        let owner = fs::metadata(cgroup).map(|cgroup| cgroup.uid());
        let user = Uid::effective();
        let in_user_manager = cgroup.to_string_lossy().contains("/user@");
        !user.is_root() && !in_user_manager && owner.is_ok_and(|owner| owner == user.as_raw())
    };
    !is_unit || has_xattr("user.delegate") || has_xattr("trusted.delegate") || is_owned()
}

/// Returns a process identifier that is unique until reboot: PID namespace, PID and start time. A PID alone may be
/// reused, or repeated in another container.
fn identity(process: i32) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // Split from the right: the process name may contain any character.
    let start_time = stat.rsplit_once(") ")?.1.split(' ').nth(19)?;
    Some(format!("{}-{process}-{start_time}", pid_namespace()?))
}

/// Returns the inode number of this process's PID namespace.
fn pid_namespace() -> Option<u64> {
    fs::metadata("/proc/self/ns/pid").ok().map(|namespace| namespace.ino())
}

/// Returns whether a cgroup with this name belongs to a dead runner.
fn is_stale(name: &str) -> bool {
    let Some(runner) = name.strip_prefix(RUNNER_PREFIX) else { return false };
    let mut parts = runner.split('-').map(|part| part.parse::<u64>().ok());
    let namespace = parts.next().flatten();
    let process = parts.next().flatten();
    let process = process.and_then(|process| i32::try_from(process).ok());
    // A runner in another PID namespace may still be alive, and cannot be checked from here.
    namespace.is_some()
        && namespace == pid_namespace()
        && process.is_some_and(|process| identity(process).as_deref() != Some(runner))
}

/// Kills the processes of dead runners, and removes their cgroups.
fn remove_stale(node: &Path) {
    let is_stale_dir = |dir: &PathBuf| dir.file_name().is_some_and(|name| is_stale(&name.to_string_lossy()));
    let stale: Vec<PathBuf> = children(node).filter(is_stale_dir).collect();
    for _ in 0..KILL_POLLS {
        if stale.iter().filter(|dir| !clear(dir)).count() == 0 {
            break;
        }
        let _ = poll(&mut [], KILL_POLL_MS);
    }
    stale.iter().for_each(|dir| remove(dir));
}

/// Enables the memory and process controllers for a cgroup's children. Except for the root, such a cgroup may not
/// contain processes, so they are moved to a leaf.
fn enable_controllers(cgroup: &Path) -> io::Result<()> {
    let available = fs::read_to_string(cgroup.join("cgroup.controllers"))?;
    if !CONTROLLERS.iter().all(|required| available.split_whitespace().any(|name| name == *required)) {
        return Err(io::Error::other("the memory and pids cgroup controllers are not both available"));
    }
    let request = CONTROLLERS.map(|name| format!("+{name}")).join(" ");
    for _ in 0..TRIES {
        match fs::write(cgroup.join("cgroup.subtree_control"), &request) {
            Err(error) if error.kind() == ErrorKind::ResourceBusy => move_to_leaf(cgroup)?,
            done => return done,
        }
    }
    Err(ErrorKind::ResourceBusy.into())
}

/// Moves every process in a cgroup into its `NODE_CGROUP` child.
fn move_to_leaf(cgroup: &Path) -> io::Result<()> {
    let leaf = cgroup.join(NODE_CGROUP);
    fs::create_dir_all(&leaf)?;
    for process in fs::read_to_string(cgroup.join(PROCESSES))?.lines() {
        // Ignore errors: the process may have exited.
        let _ = fs::write(leaf.join(PROCESSES), process);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_cgroup_is_found_under_its_mount_point() {
        let mounted = |root: &str, point: &str| {
            format!(
                "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
                33 32 0:30 / /sys/fs/cgroup/cpu rw,relatime - cgroup cgroup rw,cpu\n\
                42 32 0:39 {root} {point} rw,relatime shared:9 - cgroup2 cgroup2 rw\n"
            )
        };
        let usual = mounted("/", "/sys/fs/cgroup");
        let hybrid = mounted("/", "/sys/fs/cgroup/unified");
        let in_docker = mounted("/docker/1f", "/sys/fs/cgroup");
        let escaped = mounted("/a\\134x2db", "/my\\040groups");
        for (cgroup, mounts, expected) in [
            ("0::/\n", &usual, Some("/sys/fs/cgroup")),
            ("0::/system.slice/a.service\n", &usual, Some("/sys/fs/cgroup/system.slice/a.service")),
            ("0::/system.slice/a.service/campanile-node\n", &usual, Some("/sys/fs/cgroup/system.slice/a.service")),
            ("8:pids:/a\n1:cpu:/a\n0::/b\n", &hybrid, Some("/sys/fs/cgroup/unified/b")),
            ("0::/docker/1f\n", &in_docker, Some("/sys/fs/cgroup")),
            ("0::/a\\x2db\n", &escaped, Some("/my groups")),
            ("0::/elsewhere\n", &in_docker, None),
            ("0::/../1f\n", &usual, None),
            ("8:pids:/a\n", &usual, None),
            ("0::/\n", &String::new(), None),
        ] {
            assert_eq!(find_node_cgroup(cgroup, mounts), expected.map(PathBuf::from), "{cgroup} by {mounts}");
        }
    }

    #[test]
    fn cgroup_files_hold_the_program_limits() {
        let dir = tempfile::tempdir().unwrap();
        let limits = ExecLimits { memory_mib: Some(64), processes: Some(5), ..ExecLimits::default() };
        let cgroup = Cgroup::create(dir.path().join("1"), Some(&limits)).unwrap();
        let file = |name: &str| fs::read_to_string(dir.path().join("1").join(name)).ok();
        assert_eq!([file("memory.max"), file("pids.max")], [Some("67108864".into()), Some("5".into())]);
        assert_eq!((file("memory.swap.max"), file("memory.oom.group")), (Some("0".into()), Some("1".into())));
        let write = |name: &str, text: &str| fs::write(dir.path().join("1").join(name), text).unwrap();
        for (events, expected) in [
            ("low 0\nhigh 0\nmax 71\noom 1\noom_kill 2\noom_group_kill 1\n", Some(true)),
            ("low 0\nhigh 0\nmax 0\noom 0\noom_kill 1\noom_group_kill 0\n", Some(false)),
            ("low 0\nhigh 0\nmax 9\noom 0\noom_kill 0\noom_group_kill 0\n", None),
            ("", None),
        ] {
            write("memory.events", events);
            assert_eq!(cgroup.oom_kill(), expected, "{events}");
        }
        write("cgroup.procs", "12\n345\n");
        assert_eq!(cgroup.processes(), [12, 345].map(Pid::from_raw));
        write("cgroup.events", "populated 0\nfrozen 0\n");
        assert!(cgroup.clear() && file("cgroup.kill").is_none());
        write("cgroup.events", "populated 1\nfrozen 0\n");
        assert!(!cgroup.clear() && file("cgroup.kill").is_some());
        // A second cgroup with the same name cannot be created.
        assert!(Cgroup::create(dir.path().join("1"), None).is_err());
        assert!(!Cgroup::create(dir.path().join("2"), None).unwrap().enforces_limits);
        assert!(!dir.path().join("2").exists(), "dropping a cgroup must remove it");
    }

    #[test]
    fn controllers_are_enabled_only_if_available() {
        let dir = tempfile::tempdir().unwrap();
        let controllers = |names: &str| fs::write(dir.path().join("cgroup.controllers"), names).unwrap();
        assert!(enable_controllers(dir.path()).is_err());
        controllers("cpuset cpu pids\n");
        assert!(enable_controllers(dir.path()).unwrap_err().to_string().contains("controllers"));
        controllers("cpu io memory pids\n");
        enable_controllers(dir.path()).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("cgroup.subtree_control")).unwrap(), "+memory +pids");
    }

    #[test]
    fn only_cgroups_of_dead_runners_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let namespace = pid_namespace().unwrap();
        let own = identity(getpid().as_raw()).unwrap();
        let names = [
            (format!("{RUNNER_PREFIX}{own}"), true),
            // The same PID, since reused by another process.
            (format!("{RUNNER_PREFIX}{namespace}-{}-1", getpid()), false),
            (format!("{RUNNER_PREFIX}{namespace}-{}-1", i32::MAX), false),
            (format!("{RUNNER_PREFIX}{}-{}-1", namespace + 1, i32::MAX), true),
            (NODE_CGROUP.to_owned(), true),
            ("another's".to_owned(), true),
        ];
        for (name, _) in &names {
            fs::create_dir_all(dir.path().join(name).join("1/inner")).unwrap();
        }
        remove_stale(dir.path());
        for (name, stays) in names {
            assert_eq!(dir.path().join(&name).exists(), stays, "{name}");
        }
    }
}
