//! Strays: processes that have left their program's group and lost their parent, and so are the runner's children. They go
//! when their program has died.
//!
//! A program can leave thousands. The runner must keep the time of all others meanwhile, so it finds out whose a stray is
//! once, and of few at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getsid};

use super::began_with;
use super::child::Child;
use super::keeper::Keeper;

/// Files are read for so many in one turn of the runner: a few milliseconds.
const AT_A_TIME: usize = 128;

#[derive(Default)]
pub struct Strays {
    /// Whose they are; none, if that cannot be seen. Nobody else gets the number of a child before the runner has taken it in.
    of: BTreeMap<Pid, Option<u64>>,
}

impl Strays {
    /// Kills the strays of the programs whose time is over. Returns the programs whose first process has died and that
    /// still have strays; `None` stands for strays of an unknown program.
    pub fn kill(&mut self, running: &BTreeMap<u64, Child>, keeper: &Keeper) -> BTreeSet<Option<u64>> {
        let mut left = BTreeSet::new();
        if running.values().all(Child::lives) {
            return left;
        }
        let first: BTreeMap<Pid, u64> = running.iter().map(|(id, child)| (child.pid, *id)).collect();
        let (mut in_cgroups, mut read) = (None, 0);
        let is_any_over = running.values().any(Child::is_over);
        let children = fs::read_to_string("/proc/thread-self/children").unwrap_or_default();
        let children = children.split_whitespace().filter_map(|pid| pid.parse().ok()).map(Pid::from_raw);
        for pid in children.filter(|pid| !keeper.is(*pid)) {
            // Nearly all are first processes. One that has just begun may be in no session of its own yet.
            let in_session = || first.get(&getsid(Some(pid)).ok()?).copied().map(Some);
            let of = match first.get(&pid).copied().map(Some).or_else(|| self.of.get(&pid).copied()).or_else(in_session)
            {
                Some(of) => of,
                None if read == AT_A_TIME => {
                    left.insert(None);
                    continue;
                }
                None => {
                    read += 1;
                    let in_cgroups = in_cgroups.get_or_insert_with(|| by_cgroup(running));
                    let of = in_cgroups.get(&pid).copied().or_else(|| by_mark(running, pid));
                    self.of.insert(pid, of);
                    of
                }
            };
            let owner = of.and_then(|id| running.get(&id));
            if owner.is_some_and(Child::lives) {
                continue;
            }
            left.insert(of);
            if owner.map_or(is_any_over, Child::is_over) {
                let _ = kill(pid, Signal::SIGKILL);
            }
        }
        left
    }

    /// The known strays that are, or may be, of this program.
    pub fn of(&self, id: u64) -> Vec<Pid> {
        self.of.iter().filter(|(_, of)| of.is_none_or(|of| of == id)).map(|(pid, _)| *pid).collect()
    }

    /// The process has been taken in, and another one may get its number.
    pub fn forget(&mut self, pid: Pid) {
        self.of.remove(&pid);
    }
}

fn by_cgroup(running: &BTreeMap<u64, Child>) -> BTreeMap<Pid, u64> {
    running.iter().flat_map(|(id, child)| child.in_cgroup().into_iter().map(|pid| (pid, *id))).collect()
}

fn by_mark(running: &BTreeMap<u64, Child>, pid: Pid) -> Option<u64> {
    let has = began_with(pid);
    running.iter().find(|(_, child)| has(&child.mark)).map(|(id, _)| *id)
}
