//! The generator of `apply`. It proposes random commands to the node of a rule seed, about one in two milliseconds, and
//! [`crate::postconditions`] judge each of them. It keeps no model, and expects nothing of a reply except in [`guards`].
//!
//! The node's own leader prepares the commands, and adds those that timers, expressions and events call for. The
//! generator makes what clients and workers send, and what the leader of one healthy node never would.

mod cluster;
mod definitions;
mod drain;
mod guards;
mod late;
mod runs;
mod workers;
mod workflows;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_model::{Actor, Authenticated, Command, Millis, NodeId, Reply, Run, RunId, TaskName, Timestamp};
use campanile_raft::{Lane, ProposeError, Replica};
use campanile_store::{StoreResult, View};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use super::recorder::Recorder;
use crate::history::Event;
use crate::postconditions;
pub use late::LateCommands;

/// The second is often deleted.
pub const NAMESPACES: [&str; 2] = ["rules", "rules-deleted"];
/// The generator reads the live runs again after this many commands, so some of its commands are stale.
const COMMANDS_PER_READ: u64 = 12;
const COMMANDS_PER_GROUP: u64 = 50;
const COMMANDS_PER_WORKFLOW_CHECK: u64 = 60;
const COMMANDS_PER_INTEGRITY_CHECK: u64 = 300;
/// With more live runs than this, the generator starts none.
const MAX_LIVE_RUNS: usize = 50;
/// How many runs the generator remembers, to name them after their end.
const KNOWN_RUNS: usize = 60;

/// Makes one kind of command, or `None` if there is nothing to make it for.
type Maker = fn(&mut Generator) -> Option<Command>;

/// Each kind of command with its weight. A seed multiplies the weights by factors of its own.
const MAKERS: &[(u32, Maker)] = &[
    (12, Generator::put_task),
    (5, Generator::put_workflow),
    (8, Generator::change_task),
    (6, Generator::change_queue),
    (4, Generator::change_namespace),
    (2, Generator::change_calendar),
    (2, Generator::backfill),
    (45, Generator::start_run),
    (6, Generator::send_event),
    (12, Generator::change_run),
    (12, Generator::retry_run),
    (4, Generator::erase_runs),
    (12, Generator::act_on_steps),
    (60, Generator::claim),
    (20, Generator::heartbeat),
    (70, Generator::complete),
    (15, Generator::store_steps),
    (6, Generator::report_webhook),
    (4, Generator::change_worker),
    (4, Generator::change_access),
    (2, Generator::change_cluster),
    (15, Generator::late_command),
];

/// A run with its namespace.
#[derive(Clone)]
struct Known {
    namespace: &'static str,
    run: Run,
}

struct Generator {
    replica: Replica,
    rng: SmallRng,
    recorder: Recorder,
    late: LateCommands,
    /// The live runs of the generator's namespaces, at the last read.
    live: Vec<Known>,
    /// Runs that were live lately, and delayed jobs.
    known: VecDeque<(&'static str, RunId)>,
    held: Vec<workers::Held>,
    /// The workflow runs of any namespace that may have changed since their last check.
    workflows: BTreeSet<RunId>,
    /// Numbers events and claims.
    count: u64,
}

/// Proposes commands until `stop` is set. Then it lets its runs end, and deletes its namespaces.
pub async fn run(replica: Replica, late: LateCommands, rng: SmallRng, recorder: Recorder, stop: Arc<AtomicBool>) {
    let mut generator = Generator {
        replica,
        rng,
        recorder: recorder.clone(),
        late,
        live: Vec::new(),
        known: VecDeque::new(),
        held: Vec::new(),
        workflows: BTreeSet::new(),
        count: 0,
    };
    if let Err(error) = generator.run(&stop).await {
        let what = "the result of a generated command".to_owned();
        recorder.record(Event::ObservationFailed { node: NodeId(0), what, error: format!("{error:#}") });
    }
}

impl Generator {
    async fn run(&mut self, stop: &AtomicBool) -> anyhow::Result<()> {
        let factors = [0, 1, 2, 2, 2, 3, 6];
        let mut makers = MAKERS.to_vec();
        makers.iter_mut().for_each(|(weight, _)| *weight = 1 + *weight * self.pick(&factors));
        self.propose(Command::CreateNamespace { namespace: NAMESPACES[0].into() }).await?;
        while !stop.load(Ordering::Relaxed) {
            self.count += 1;
            if self.count.is_multiple_of(COMMANDS_PER_READ) {
                self.read_live_runs()?;
                self.try_guard().await?;
            }
            if self.count.is_multiple_of(COMMANDS_PER_GROUP) {
                self.propose_group().await?;
            }
            if self.count.is_multiple_of(COMMANDS_PER_WORKFLOW_CHECK) {
                self.check_workflows()?;
            }
            if self.count.is_multiple_of(COMMANDS_PER_INTEGRITY_CHECK) {
                self.check_integrity()?;
            }
            let (_, make) = makers.choose_weighted(&mut self.rng, |(weight, _)| *weight)?;
            if let Some(command) = make(self) {
                let command = self.with_caller(command);
                let reply = self.propose(command.clone()).await?;
                self.remember(command.inner(), &reply);
            }
            tokio::time::sleep(Duration::from_millis(self.rng.random_range(0..3))).await;
        }
        self.drain().await?;
        self.check_integrity()?;
        self.propose(Command::DeleteNamespace { namespace: NAMESPACES[0].into(), force: true, max_keys: 100 }).await?;
        Ok(())
    }

    async fn propose(&self, command: Command) -> anyhow::Result<Reply> {
        match self.replica.propose(Lane::Backlog, vec![command]).await {
            Ok(mut replies) => Ok(replies.remove(0)),
            Err(ProposeError::Rejected(rejection)) => Ok(Reply::Rejected(rejection)),
            Err(error) => Err(error.into()),
        }
    }

    /// Proposes two changes of tasks as a group.
    async fn propose_group(&mut self) -> anyhow::Result<()> {
        let (Some(first), Some(second)) = (self.change_task(), self.put_task()) else { return Ok(()) };
        let group = vec![Command::Group { commands: 2 }, self.with_caller(first), self.with_caller(second)];
        match self.replica.propose(Lane::Backlog, group).await {
            Ok(_) | Err(ProposeError::Rejected(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Gives some of the commands that are audited an authenticated caller.
    fn with_caller(&mut self, command: Command) -> Command {
        if command.audit_action().is_none() || !self.chance(10) {
            return command;
        }
        let by = Actor { name: format!("token:{}", self.pick(&["ann", "bob"])), ..Actor::default() };
        Command::By(Box::new(Authenticated { by, command }))
    }

    fn remember(&mut self, command: &Command, reply: &Reply) {
        match (command, reply) {
            (Command::Claim(claim), Reply::Claimed(reply)) => self.hold(claim, reply),
            (Command::StartRun(start), Reply::Delayed(job, _) | Reply::Run(job)) => {
                let namespace = NAMESPACES.into_iter().find(|namespace| *namespace == start.namespace);
                self.known.extend(namespace.map(|namespace| (namespace, job.run)));
            }
            (Command::Workflow(command), _) => _ = self.workflows.insert(command.run),
            _ => {}
        }
    }

    fn read_live_runs(&mut self) -> StoreResult<()> {
        let view = self.view();
        self.live.clear();
        for run in view.live_runs(None, usize::MAX)? {
            self.workflows.extend(run.is_workflow().then_some(run.id));
            let task = view.task(run.task)?;
            let namespace = NAMESPACES.into_iter().find(|own| task.as_ref().is_some_and(|it| it.namespace == *own));
            self.live.extend(namespace.map(|namespace| Known { namespace, run }));
        }
        let known: BTreeSet<RunId> = self.known.iter().map(|(_, run)| *run).collect();
        let new = self.live.iter().filter(|live| !known.contains(&live.run.id));
        self.known.extend(new.map(|live| (live.namespace, live.run.id)));
        self.known.drain(..self.known.len().saturating_sub(KNOWN_RUNS));
        Ok(())
    }

    fn check_workflows(&mut self) -> StoreResult<()> {
        let view = self.view();
        for run in std::mem::take(&mut self.workflows) {
            for what in postconditions::workflows::violations(&view, run)? {
                self.recorder.record(Event::PostconditionFailed { index: view.index(), what });
            }
        }
        // One that is live now is checked again, whenever it ends.
        self.read_live_runs()
    }

    fn check_integrity(&self) -> StoreResult<()> {
        let view = self.view();
        for what in view.check_integrity()? {
            self.recorder.record(Event::PostconditionFailed { index: view.index(), what });
        }
        Ok(())
    }

    fn view(&self) -> View {
        self.replica.store().view()
    }

    /// Returns the time of the last entry.
    fn now(&self) -> Timestamp {
        self.view().time()
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_ratio(percent, 100)
    }

    fn pick<T: Clone>(&mut self, values: &[T]) -> T {
        values[self.rng.random_range(0..values.len())].clone()
    }

    /// Returns one of `values` in `percent` of the cases.
    fn maybe<T: Clone>(&mut self, percent: u32, values: &[T]) -> Option<T> {
        self.chance(percent).then(|| self.pick(values))
    }

    fn span_up_to(&mut self, max_ms: u64) -> Millis {
        Millis(self.rng.random_range(1..=max_ms))
    }

    fn namespace(&mut self) -> &'static str {
        NAMESPACES[usize::from(self.chance(15))]
    }

    fn task_name(&mut self) -> TaskName {
        TaskName { namespace: self.namespace().into(), name: self.pick(&definitions::TASKS).into() }
    }

    /// Picks one of the live runs that `fits` accepts.
    fn live_run(&mut self, fits: impl Fn(&Run) -> bool) -> Option<Known> {
        let fitting: Vec<&Known> = self.live.iter().filter(|live| fits(&live.run)).collect();
        fitting.choose(&mut self.rng).copied().cloned()
    }

    /// Picks one of the remembered runs, which may have ended, and may be gone.
    fn known_run(&mut self) -> Option<(&'static str, RunId)> {
        self.known.make_contiguous().choose(&mut self.rng).copied()
    }

    /// Picks one of the remembered runs that is stored, and that `fits` accepts.
    fn stored_run(&mut self, fits: impl Fn(&Run) -> bool) -> Option<Known> {
        const TRIES: usize = 8;
        let view = self.view();
        (0..TRIES).find_map(|_| {
            let (namespace, id) = self.known_run()?;
            let run = view.run(id).ok()?.filter(&fits)?;
            Some(Known { namespace, run })
        })
    }

    fn late_command(&mut self) -> Option<Command> {
        self.late.pick(&mut self.rng)
    }
}
