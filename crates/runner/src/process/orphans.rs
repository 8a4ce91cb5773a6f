//! Tracks orphans: processes that have left their program's process group and lost their parent, and so have become the
//! runner's children. They are killed once their program has ended and its grace period is over.
//!
//! A program can leave thousands of them, and the runner must keep enforcing other programs' deadlines meanwhile. So it
//! looks up each orphan's owner only once, and only a few in each loop iteration.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getsid};

use super::child::Child;
use super::env_matcher;
use super::watchdog::Watchdog;

/// The most owner lookups in one loop iteration. They read files, and take a few milliseconds in total.
const MAX_LOOKUPS_PER_STEP: usize = 128;

#[derive(Default)]
pub struct Orphans {
    /// The id of each orphan's program, or `None` if it is unknown. A child's PID cannot be reused before the runner
    /// reaps it.
    owners: BTreeMap<Pid, Option<u64>>,
}

impl Orphans {
    /// Kills the orphans of programs whose grace period is over. Returns the programs whose main process has exited and
    /// that still have orphans; `None` stands for orphans of an unknown program.
    pub fn kill(&mut self, running: &BTreeMap<u64, Child>, watchdog: &Watchdog) -> BTreeSet<Option<u64>> {
        let mut with_orphans = BTreeSet::new();
        if running.values().all(Child::is_alive) {
            return with_orphans;
        }
        let main_processes: BTreeMap<Pid, u64> = running.iter().map(|(id, child)| (child.pid, *id)).collect();
        let mut in_cgroups = None;
        let mut lookups = 0;
        let is_any_over = running.values().any(Child::is_past_grace);
        let children = fs::read_to_string("/proc/thread-self/children").unwrap_or_default();
        let children = children.split_whitespace().filter_map(|pid| pid.parse().ok()).map(Pid::from_raw);
        for pid in children.filter(|pid| !watchdog.has_pid(*pid)) {
            // Nearly all children are main processes. One that has just been forked may not have its own session yet.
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

    /// Returns the known orphans that belong, or may belong, to this program.
    pub fn of_program(&self, id: u64) -> Vec<Pid> {
        self.owners
            .iter()
            .filter(|(_, owner_id)| owner_id.is_none_or(|owner_id| owner_id == id))
            .map(|(pid, _)| *pid)
            .collect()
    }

    /// Forgets a reaped process, whose PID may now be reused.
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
