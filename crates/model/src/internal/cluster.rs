//! What the cluster stores about itself: its restore from a backup, and where its nodes are.

use bincode::{Decode, Encode};

use super::codec::{Versioned, extended_layout};
use crate::{CatchUpPolicy, Delivery, Millis, NodeId, Run, RunId, RunState, Target, TaskSpec, TaskState, Timestamp};

/// The live runs that one step of a resume visits.
pub const RESUME_STEP: usize = 1000;
/// The incarnation of the nodes of a restore's source. Their ids are free in the new cluster.
pub const RESTORED_INCARNATION: u64 = u64::MAX;

/// The label that names a node's zone.
pub const ZONE_LABEL: &str = "zone";

/// How a restored cluster treats the gap between its source and its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// Whether firing waits for an operator. Otherwise the first leader starts it.
    pub hold: bool,
    /// Replaces the catch-up settings of all tasks for the gap's occurrences.
    pub catch_up: Option<CatchUpPolicy>,
    /// Nothing fires or starts until this is set.
    pub resumed_at: Option<Timestamp>,
    /// `None` below level 17.
    pub gap: Option<Gap>,
}

extended_layout! { Restored, [hold, catch_up, resumed_at], [gap] }

/// The time between the source of a restore and the resume. The old cluster may have worked in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Gap {
    pub from: Timestamp,
    /// Since when deadlines and waits stand still. It is before `from` if the source was itself held after a restore.
    pub stopped_at: Timestamp,
    /// When the resume began. It ends once it has visited every live run.
    pub until: Option<Timestamp>,
    /// The last live run that the resume has visited.
    pub visited: RunId,
    /// How many restores the state has been through, with this one.
    pub restores: u32,
}

impl Gap {
    /// Returns the part of the gap after `start`. A deadline or a wait that began then ends this much later.
    pub fn after(self, start: Timestamp) -> Millis {
        self.until.map_or(Millis(0), |until| until.since(start.max(self.stopped_at)))
    }
}

/// What a resume does with a live run that its source had, instead of continuing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leftover {
    /// It was writing the backup itself.
    Backup,
    /// It had not started, but the old cluster may have started it since.
    AtMostOnce,
}

impl Leftover {
    pub fn reason(self) -> &'static str {
        match self {
            Self::Backup => "the cluster was restored while this backup was being written",
            Self::AtMostOnce => "it may have run before the cluster was restored, and its delivery is at_most_once",
        }
    }
}

impl Restored {
    pub fn is_in_gap(self) -> bool {
        self.gap.is_some() && self.resumed_at.is_none()
    }

    /// Returns whether the leader is to resume the cluster, because no operator has to ask, or one has.
    pub fn resumes_itself(self) -> bool {
        !self.hold || self.gap.is_some_and(|gap| gap.until.is_some())
    }

    /// Returns whether the restore may decide an occurrence that is due at this instant.
    pub fn covers(self, due_at: Timestamp) -> bool {
        self.resumed_at.is_none_or(|end| due_at <= end)
    }

    /// Returns whether a task's current version was written before the resume, and after the source.
    pub fn has_changed(self, task: &TaskState) -> bool {
        self.gap.is_some_and(|gap| task.version_at > gap.from) && self.covers(task.version_at)
    }

    /// Returns the policy for an occurrence that is due at this instant, if the restore decides it.
    pub fn policy_at(self, due_at: Timestamp, task: &TaskState, spec: &TaskSpec) -> Option<CatchUpPolicy> {
        match self.gap {
            _ if !self.covers(due_at) => None,
            // Below level 17, a change of a task skips its overdue occurrences.
            None if self.resumed_at.is_none() => Some(CatchUpPolicy::Skip),
            None => self.catch_up,
            // Parts and callbacks belong to runs that have fired.
            Some(_) if task.details.occurrence.is_some() || spec.part.is_some() => Some(CatchUpPolicy::FireAll),
            // The old cluster did not know these times.
            Some(gap) if task.since > gap.from => task.one_shot.then_some(CatchUpPolicy::FireAll),
            Some(_) => self.catch_up.or((spec.delivery == Delivery::AtMostOnce).then_some(CatchUpPolicy::Skip)),
        }
    }

    /// Returns whether the old cluster may have started work that it accepted at this time, and that must not be repeated.
    pub fn may_have_sent(self, accepted_at: Timestamp, spec: &TaskSpec) -> bool {
        spec.delivery == Delivery::AtMostOnce
            && self.catch_up.is_none_or(|policy| policy == CatchUpPolicy::Skip)
            && self.gap.is_some_and(|gap| accepted_at <= gap.from)
    }

    pub fn leftover(self, run: &Run, spec: &TaskSpec) -> Option<Leftover> {
        if run.lease().is_some() && run.is_listed() && matches!(spec.target, Target::Backup(_)) {
            return Some(Leftover::Backup);
        }
        let is_waiting = run.state == RunState::Pending && !run.has_begun() && !run.is_parent();
        (is_waiting && self.may_have_sent(run.fired_at, spec)).then_some(Leftover::AtMostOnce)
    }
}

/// What a node has reported about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    pub api: String,
    pub zone: Option<String>,
    pub preferred_zone: Option<String>,
    /// `None` below level 17.
    pub commands: Option<AllowedCommands>,
    /// This and the next fields are unset below level 18.
    pub disk_full: bool,
    pub labels: Option<crate::Labels>,
    /// The summary of each problem by its subject, while an alert rule asks for them.
    pub problems: Option<std::collections::BTreeMap<String, String>>,
    /// Whether some secrets are sealed with a key that the node does not have.
    pub lacks_keys: bool,
    pub writes_backups: bool,
}

extended_layout! { NodeInfo, [api, zone, preferred_zone], [commands], [disk_full, labels, problems, lacks_keys], [writes_backups] }

impl Versioned for NodeInfo {
    const NAME: &'static str = "node info";
}

/// The commands that a node runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct AllowedCommands {
    /// Patterns of paths.
    pub programs: Vec<String>,
    pub shell: bool,
}

/// A node's command about the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ClusterStep {
    /// Begins a restored cluster. It is applied to each node's state before the node starts, and is in no log.
    Restore {
        hold: bool,
        catch_up: Option<CatchUpPolicy>,
    },
    /// Ends the gap of a restore without `hold`, or continues a resume.
    StartFiring,
    SetNode {
        node: NodeId,
        info: NodeInfo,
    },
}
