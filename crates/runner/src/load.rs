//! Measures how much processor time and memory are in use, so that programs start only where there is room.
//!
//! The machine and each cgroup around this process that has a limit are measured separately, and the fullest counts.
//! Both versions of cgroups are read. What cannot be read counts as empty.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use crate::LoadCheck;
use crate::messages::monotonic;

/// Processor use is averaged over this many intervals.
const INTERVALS: usize = 2;

/// Returns a check of the load against these percentages, if there are any. While there is room, it allows one program
/// more than is running, so that each one's load shows before the next starts.
pub fn load_check(max_cpu: Option<u8>, max_memory: Option<u8>) -> Option<LoadCheck> {
    max_cpu.or(max_memory)?;
    let meter = Mutex::new(Meter::new(Path::new("/")));
    Some(Arc::new(move |running| {
        let mut meter = meter.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(max) = max_cpu.filter(|max| meter.cpu(monotonic() as f64) * 100.0 > f64::from(*max)) {
            return Err(format!("processor use is above {max} %"));
        }
        match max_memory.filter(|max| meter.memory() * 100.0 > f64::from(*max)) {
            Some(max) => Err(format!("memory use is above {max} %")),
            None => Ok(running.saturating_add(1)),
        }
    }))
}

/// For the machine and each limited cgroup: the processor time used, and the time available, since some moment.
type CpuTimes = BTreeMap<PathBuf, (f64, f64)>;

struct Meter {
    /// The root of the file system.
    root: PathBuf,
    samples: VecDeque<CpuTimes>,
}

impl Meter {
    fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), samples: VecDeque::new() }
    }

    /// Returns the directories of this process's cgroups for a controller, and of their ancestors.
    fn cgroups(&self, controller: &str) -> Vec<PathBuf> {
        let mut dirs = Vec::new();
        for line in read(&self.root, "proc/self/cgroup").lines() {
            let [_, controllers, path] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
            // Version 2 names no controllers.
            let mount = match controllers {
                "" => self.root.join("sys/fs/cgroup"),
                _ if controllers.split(',').any(|name| name == controller) => {
                    self.root.join("sys/fs/cgroup").join(controller)
                }
                _ => continue,
            };
            // A container may see only its own cgroup, at the mount point. The last ancestor is that.
            dirs.extend(Path::new(path.trim_start_matches('/')).ancestors().map(|path| mount.join(path)));
        }
        dirs
    }

    /// Returns the share of processor time in use, since earlier calls. `now` is in nanoseconds.
    fn cpu(&mut self, now: f64) -> f64 {
        let mut times: CpuTimes = machine_cpu(&self.root).map(|times| (PathBuf::new(), times)).into_iter().collect();
        for dir in self.cgroups("cpu") {
            times.extend(cgroup_cpu(&self.root, &dir).map(|(used, cores)| (dir, (used, now * cores))));
        }
        let share = |(name, (used, available)): (&PathBuf, &(f64, f64))| {
            let (used_before, available_before) = self.samples.front()?.get(name)?;
            (available > available_before).then(|| (used - used_before) / (available - available_before))
        };
        let fullest = times.iter().filter_map(share).fold(0.0, f64::max);
        self.samples.push_back(times);
        self.samples.drain(..self.samples.len().saturating_sub(INTERVALS));
        fullest.min(1.0)
    }

    /// Returns the share of memory in use, without the caches that the kernel can drop.
    fn memory(&self) -> f64 {
        let info = read(&self.root, "proc/meminfo");
        let machine = value(&info, "MemAvailable:").zip(value(&info, "MemTotal:")).map(|(free, all)| 1.0 - free / all);
        let of_cgroup = |dir: &PathBuf| {
            let version = |limits: &[&str], used: &str, caches: &[&str]| {
                let limit = limits.iter().filter_map(|file| number(dir, file)).reduce(f64::min)?;
                let stat = read(dir, "memory.stat");
                Some((number(dir, used)? - caches.iter().filter_map(|key| value(&stat, key)).sum::<f64>()) / limit)
            };
            let caches = ["active_file", "inactive_file", "slab_reclaimable"];
            version(&["memory.high", "memory.max"], "memory.current", &caches).or_else(|| {
                // Version 1 does not tell which part of the slab is reclaimable.
                let caches = ["total_active_file", "total_inactive_file"];
                version(&["memory.limit_in_bytes"], "memory.usage_in_bytes", &caches)
            })
        };
        self.cgroups("memory").iter().filter_map(of_cgroup).chain(machine).fold(0.0, f64::max).min(1.0)
    }
}

/// Returns the busy and the total time of the processors that this process may use.
fn machine_cpu(root: &Path) -> Option<(f64, f64)> {
    let status = read(root, "proc/self/status");
    let stat = read(root, "proc/stat");
    let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    let is_allowed = |cpu: u32| {
        let contains = |range: &str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            first.parse().is_ok_and(|first: u32| first <= cpu) && last.parse().is_ok_and(|last: u32| cpu <= last)
        };
        allowed.is_none_or(|list| list.trim().split(',').any(contains))
    };
    let times = |line: &str| {
        let (cpu, ticks) = line.strip_prefix("cpu")?.split_once(' ')?;
        // The later columns repeat parts of these. The fourth and fifth are idle time.
        let ticks: Vec<f64> = ticks.split_whitespace().take(8).filter_map(|ticks| ticks.parse().ok()).collect();
        let total = ticks.iter().sum::<f64>();
        let idle = ticks.get(3..5)?.iter().sum::<f64>();
        is_allowed(cpu.parse().ok()?).then_some((total - idle, total))
    };
    stat.lines().filter_map(times).reduce(|sum, times| (sum.0 + times.0, sum.1 + times.1))
}

/// Returns the nanoseconds that a cgroup has used and the cores that it may use, if it has a limit.
fn cgroup_cpu(root: &Path, dir: &Path) -> Option<(f64, f64)> {
    if let Some((quota, period)) = read(dir, "cpu.max").trim().split_once(' ') {
        let cores = quota.parse::<f64>().ok()? / period.parse::<f64>().ok()?;
        return Some((value(&read(dir, "cpu.stat"), "usage_usec")? * 1000.0, cores));
    }
    let cores = number(dir, "cpu.cfs_quota_us").filter(|quota| *quota > 0.0)? / number(dir, "cpu.cfs_period_us")?;
    let accounting = root.join("sys/fs/cgroup/cpuacct").join(dir.strip_prefix(root.join("sys/fs/cgroup/cpu")).ok()?);
    Some((number(&accounting, "cpuacct.usage")?, cores))
}

fn read(dir: &Path, file: &str) -> String {
    fs::read_to_string(dir.join(file)).unwrap_or_default()
}

fn number(dir: &Path, file: &str) -> Option<f64> {
    read(dir, file).trim().parse().ok()
}

/// Returns the number after `key`, from lines of the form `key number`.
fn value(text: &str, key: &str) -> Option<f64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| words.next().filter(|word| *word == key).and(words.next())?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, files: &[(&str, &str)]) {
        for (path, text) in files {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), text).unwrap();
        }
    }

    fn percent(share: f64) -> u32 {
        (share * 100.0).round() as u32
    }

    #[test]
    fn the_fullest_of_the_machine_and_its_cgroups_counts_for_memory() {
        let root = tempfile::tempdir().unwrap();
        let memory_after = |files: &[(&str, &str)]| {
            write(root.path(), files);
            percent(Meter::new(root.path()).memory())
        };
        assert_eq!(memory_after(&[]), 0);
        assert_eq!(memory_after(&[("proc/meminfo", "MemTotal: 1000 kB\nMemFree: 1 kB\nMemAvailable: 800 kB\n")]), 20);
        let unlimited = [
            ("proc/self/cgroup", "0::/pod/agent\n"),
            ("sys/fs/cgroup/pod/agent/memory.max", "max\n"),
            ("sys/fs/cgroup/pod/agent/memory.current", "90\n"),
        ];
        assert_eq!(memory_after(&unlimited), 20);
        let parent = [
            ("sys/fs/cgroup/pod/memory.max", "100\n"),
            ("sys/fs/cgroup/pod/memory.current", "95\n"),
            ("sys/fs/cgroup/pod/memory.stat", "anon 60\ninactive_file 30\nactive_file 5\n"),
        ];
        assert_eq!(memory_after(&parent), 60);
        let slab = "active_file 5\nslab_reclaimable 60\nslab_unreclaimable 10\nslab 70\n";
        assert_eq!(memory_after(&[("sys/fs/cgroup/pod/memory.stat", slab)]), 30);
        for (high, expected) in [("max\n", 30), ("200\n", 30), ("40\n", 75)] {
            assert_eq!(memory_after(&[("sys/fs/cgroup/pod/memory.high", high)]), expected);
        }
        assert_eq!(memory_after(&[("sys/fs/cgroup/pod/memory.max", "max\n")]), 75);
        let first_version = [
            ("proc/self/cgroup", "4:memory:/docker/1f\n0::/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "200\n"),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "190\n"),
            ("sys/fs/cgroup/memory/memory.stat", "inactive_file 1\ntotal_inactive_file 10\n"),
        ];
        assert_eq!(memory_after(&first_version), 90);
    }

    #[test]
    fn processor_use_is_a_share_of_what_this_process_may_use() {
        let cpu = |before: &[(&str, &str)], after: &[(&str, &str)]| {
            let root = tempfile::tempdir().unwrap();
            let mut meter = Meter::new(root.path());
            write(root.path(), before);
            assert_eq!(percent(meter.cpu(1e9)), 0, "there is no earlier sample");
            write(root.path(), after);
            percent(meter.cpu(2e9))
        };
        let idle = ("proc/stat", "cpu  0 0 0 0 0 0 0 0\ncpu0 0 0 0 0 0 0 0 0\ncpu1 0 0 0 0 0 0 0 0\n");
        let busy = ("proc/stat", "cpu  9 9 9 9 9 9 9 9\ncpu0 0 0 0 90 10 0 0 0\ncpu1 20 50 10 20 0 0 0 0 20 0\n");
        assert_eq!(cpu(&[idle], &[busy]), 40);
        assert_eq!(cpu(&[idle, ("proc/self/status", "Cpus_allowed_list:\t1-3,8\n")], &[busy]), 80);
        let cgroup = ("proc/self/cgroup", "0::/\n");
        let stat = "sys/fs/cgroup/cpu.stat";
        let limited = [idle, cgroup, ("sys/fs/cgroup/cpu.max", "50000 100000\n"), (stat, "usage_usec 100\n")];
        assert_eq!(cpu(&limited, &[busy, (stat, "usage_usec 450100\n")]), 90);
        let usage = "sys/fs/cgroup/cpuacct/a/cpuacct.usage";
        let first_version = [
            ("proc/self/cgroup", "3:cpu,cpuacct:/a\n"),
            ("sys/fs/cgroup/cpu/a/cpu.cfs_quota_us", "200000\n"),
            ("sys/fs/cgroup/cpu/a/cpu.cfs_period_us", "100000\n"),
            (usage, "0\n"),
        ];
        assert_eq!(cpu(&first_version, &[(usage, "1500000000\n")]), 75);
    }
}
