//! Strays: processes that have left their program's group and lost their parent, and so are the runner's children. They go
//! when their program has died.
//!
//! A program can leave thousands. The runner must keep the time of all others meanwhile, so it finds out whose a stray is
//! once, and of few at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getsid};

use super::child::Child;
use super::env_matcher;
use super::watchdog::Watchdog;

/// Files are read for so many in one turn of the runner: a few milliseconds.
const MAX_LOOKUPS_PER_STEP: usize = 128;

#[derive(Default)]
pub struct Orphans {
    /// Whose they are; none, if that cannot be seen. Nobody else gets the number of a child before the runner has taken it in.
    owners: BTreeMap<Pid, Option<u64>>,
}

impl Orphans {
    /// Kills the strays of the programs whose time is over. Returns the programs whose first process has died and that
    /// still have strays; `None` stands for strays of an unknown program.
    pub fn kill(&mut self, running: &BTreeMap<u64, Child>, watchdog: &Watchdog) -> BTreeSet<Option<u64>> {
        let mut with_orphans = BTreeSet::new();
        if running.values().all(Child::is_alive) {
            return with_orphans;
        }
        let main_processes: BTreeMap<Pid, u64> = running.iter().map(|(id, child)| (child.pid, *id)).collect();
        let (mut in_cgroups, mut lookups) = (None, 0);
        let is_any_over = running.values().any(Child::is_past_grace);
        let children = fs::read_to_string("/proc/thread-self/children").unwrap_or_default();
        let children = children.split_whitespace().filter_map(|pid| pid.parse().ok()).map(Pid::from_raw);
        for pid in children.filter(|pid| !watchdog.has_pid(*pid)) {
            // Nearly all are first processes. One that has just begun may be in no session of its own yet.
            let in_session = || main_processes.get(&getsid(Some(pid)).ok()?).copied().map(Some);
            let owner_id = match main_processes
                .get(&pid)
                .copied()
                .map(Some)
                .or_else(|| self.owners.get(&pid).copied())
                .or_else(in_session)
            {
                Some(owner_id) => owner_id,
                None if lookups == MAX_LOOKUPS_PER_STEP => {
                    with_orphans.insert(None);
                    continue;
                }
                None => {
                    lookups += 1;
                    let in_cgroups = in_cgroups.get_or_insert_with(|| owners_by_cgroup(running));
                    let owner_id = in_cgroups.get(&pid).copied().or_else(|| owner_by_env(running, pid));
                    self.owners.insert(pid, owner_id);
                    owner_id
                }
            };
            let owner = owner_id.and_then(|id| running.get(&id));
            if owner.is_some_and(Child::is_alive) {
                continue;
            }
            with_orphans.insert(owner_id);
            if owner.map_or(is_any_over, Child::is_past_grace) {
                let _ = kill(pid, Signal::SIGKILL);
            }
        }
        with_orphans
    }

    /// The known strays that are, or may be, of this program.
    pub fn of_program(&self, id: u64) -> Vec<Pid> {
        self.owners
            .iter()
            .filter(|(_, owner_id)| owner_id.is_none_or(|owner_id| owner_id == id))
            .map(|(pid, _)| *pid)
            .collect()
    }

    /// The process has been taken in, and another one may get its number.
    pub fn forget(&mut self, pid: Pid) {
        self.owners.remove(&pid);
    }
}

fn owners_by_cgroup(running: &BTreeMap<u64, Child>) -> BTreeMap<Pid, u64> {
    running.iter().flat_map(|(id, child)| child.cgroup_processes().into_iter().map(|pid| (pid, *id))).collect()
}

fn owner_by_env(running: &BTreeMap<u64, Child>, pid: Pid) -> Option<u64> {
    let has_entry = env_matcher(pid);
    running.iter().find(|(_, child)| has_entry(&child.attempt_var)).map(|(id, _)| *id)
}
