//! Property tests: the invariants hold for any sequence of commands, in any order and however stale.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use campanile_model::*;
use proptest::prelude::*;

use super::effects::check_effects;
use crate::apply::testing::*;
use crate::engine::mem::MemDisk;
use crate::{Applier, Effect, Store, View};

/// One step of a random history. The numbers select among the tasks and runs that exist at that point.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Put { name: u8, kind: u8, overlap: u8, delay: u8 },
    Pause(u8),
    Resume(u8),
    Delete { name: u8, cancel: bool },
    Trigger { name: u8, key: u8 },
    Cancel(u8),
    Fire { pick: u8, stale: bool, gap: u8 },
    Skip { pick: u8, reason: u8, count: u8, gap: u8 },
    Outcome { pick: u8, result: u8, stale: bool },
    Attempt { pick: u8, action: u8, stale: bool },
    NodeUp { node: u8, incarnation: u8 },
    NodeLost(u8),
    MoveShards(u8),
    NodeRemoved(u8),
    TrimTimers,
    PostponeTimer { pick: u8, wake_at: u8 },
    TrimLedger { pick: u8, max: u8 },
    Expire { pick: u8, max: u8 },
    ExpireKeys(u8),
    RaiseLevel(u16),
    CreateNamespace,
    DeleteNamespace { force: bool, max: u8 },
    FinishNamespace { max: u8 },
    PutQueue { limits: u8 },
    DeleteQueue,
    Claim { worker: u8, id: u8, max: u8 },
    Heartbeat { pick: u8, stale: bool },
    Complete { pick: u8, result: u8, stale: bool },
    EndLease { pick: u8, action: u8 },
    TouchWorkers,
    SetWorkerMode(WorkerOrder),
    Retry { pick: u8, forget: bool },
    Start { name: u8, key: u8 },
    Stop { pick: u8, within: u8 },
    Prioritize { pick: u8, priority: i8 },
    RetryNow(u8),
    Follow(u8),
    Audit(u8),
    TrimAudit { kept: u8, max: u8 },
    Wait(u16),
}

pub fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..4u8, 0..10u8, 0..5u8, 0..9u8)
            .prop_map(|(name, kind, overlap, delay)| Step::Put { name, kind, overlap, delay }),
        1 => (0..4u8).prop_map(Step::Pause),
        1 => (0..4u8).prop_map(Step::Resume),
        1 => (0..4u8, any::<bool>()).prop_map(|(name, cancel)| Step::Delete { name, cancel }),
        2 => (0..4u8, 0..4u8).prop_map(|(name, key)| Step::Trigger { name, key }),
        1 => any::<u8>().prop_map(Step::Cancel),
        9 => (any::<u8>(), prop::bool::weighted(0.2), 1..5u8)
            .prop_map(|(pick, stale, gap)| Step::Fire { pick, stale, gap }),
        3 => (any::<u8>(), 0..6u8, 0..4u8, 0..5u8)
            .prop_map(|(pick, reason, count, gap)| Step::Skip { pick, reason, count, gap }),
        9 => (any::<u8>(), 0..6u8, prop::bool::weighted(0.2))
            .prop_map(|(pick, result, stale)| Step::Outcome { pick, result, stale }),
        5 => (any::<u8>(), 0..4u8, prop::bool::weighted(0.2))
            .prop_map(|(pick, action, stale)| Step::Attempt { pick, action, stale }),
        1 => (1..3u8, 0..3u8).prop_map(|(node, incarnation)| Step::NodeUp { node, incarnation }),
        1 => (1..3u8).prop_map(Step::NodeLost),
        1 => (1..4u8).prop_map(Step::MoveShards),
        1 => (1..4u8).prop_map(Step::NodeRemoved),
        1 => Just(Step::TrimTimers),
        1 => any::<(u8, u8)>().prop_map(|(pick, wake_at)| Step::PostponeTimer { pick, wake_at }),
        1 => (any::<u8>(), 0..4u8).prop_map(|(pick, max)| Step::TrimLedger { pick, max }),
        2 => (any::<u8>(), 0..4u8).prop_map(|(pick, max)| Step::Expire { pick, max }),
        1 => (0..4u8).prop_map(Step::ExpireKeys),
        1 => (Level::BASELINE.0..=Level::NEWEST.0).prop_map(Step::RaiseLevel),
        1 => Just(Step::CreateNamespace),
        1 => (any::<bool>(), 0..3u8).prop_map(|(force, max)| Step::DeleteNamespace { force, max }),
        1 => (0..3u8).prop_map(|max| Step::FinishNamespace { max }),
        1 => (0..5u8).prop_map(|limits| Step::PutQueue { limits }),
        1 => Just(Step::DeleteQueue),
        6 => (0..2u8, 0..4u8, 1..4u8).prop_map(|(worker, id, max)| Step::Claim { worker, id, max }),
        3 => (any::<u8>(), prop::bool::weighted(0.2)).prop_map(|(pick, stale)| Step::Heartbeat { pick, stale }),
        5 => (any::<u8>(), 0..4u8, prop::bool::weighted(0.2))
            .prop_map(|(pick, result, stale)| Step::Complete { pick, result, stale }),
        3 => (any::<u8>(), 0..5u8).prop_map(|(pick, action)| Step::EndLease { pick, action }),
        1 => Just(Step::TouchWorkers),
        1 => prop_oneof![Just(WorkerOrder::Work), Just(WorkerOrder::Pause), Just(WorkerOrder::Drain)]
            .prop_map(Step::SetWorkerMode),
        2 => any::<(u8, bool)>().prop_map(|(pick, forget)| Step::Retry { pick, forget }),
        4 => (0..4u8, 0..4u8).prop_map(|(name, key)| Step::Start { name, key }),
        1 => any::<(u8, u8)>().prop_map(|(pick, within)| Step::Stop { pick, within: within % 9 }),
        2 => any::<(u8, i8)>().prop_map(|(pick, priority)| Step::Prioritize { pick, priority: priority % 3 }),
        2 => any::<u8>().prop_map(Step::RetryNow),
        4 => any::<u8>().prop_map(Step::Follow),
        3 => (0..3u8).prop_map(Step::Audit),
        2 => (0..6u8, 1..4u8).prop_map(|(kept, max)| Step::TrimAudit { kept, max }),
        6 => prop_oneof![4 => 0..20u16, 1 => 600..40_000u16].prop_map(Step::Wait),
    ]
}

fn pick<T>(items: &[T], number: u8) -> Option<&T> {
    (!items.is_empty()).then(|| &items[usize::from(number) % items.len()])
}

fn every_shard_to(node: u8) -> Vec<(ShardId, NodeId)> {
    (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(node.into()))).collect()
}

/// Returns one of four task names. Number 2 is in another namespace. Number 3 has the form of an id, so it finds a task
/// only if one has that id.
fn task_name(number: u8) -> TaskName {
    let namespace = if number == 2 { OTHER } else { DEFAULT_NAMESPACE };
    let name = if number == 3 { "t262144".into() } else { format!("task-{number}") };
    TaskName { namespace: namespace.into(), name }
}

const OTHER: &str = "other";

fn seconds_after(instant: Timestamp, secs: u8) -> Next {
    let scheduled_at = instant.saturating_add(Millis::from_secs(u64::from(secs)));
    Next { scheduled_at, due_at: scheduled_at.saturating_add(Millis(u64::from(secs % 2) * 700)) }
}

/// Records what happened along a history, to check invariants that span log entries.
#[derive(Default)]
struct HistoryChecker {
    fired: BTreeMap<OccurrenceId, RunId>,
    attempts: BTreeMap<RunId, (u32, Token)>,
    ended: BTreeSet<RunId>,
    decided: BTreeMap<TaskId, Timestamp>,
}

impl HistoryChecker {
    fn observe(&mut self, effects: &[Effect], view: &View) {
        for effect in effects {
            match effect {
                Effect::AttemptReady { run, .. } => {
                    let before = self.fired.insert(run.occurrence(), run.id);
                    assert!(before.is_none_or(|before| before == run.id), "{} fired twice", run.occurrence());
                    let (number, token) = self.attempts.insert(run.id, (run.attempt, run.token)).unwrap_or_default();
                    assert_eq!(run.attempt, number + 1, "attempts of {} have a gap", run.id);
                    assert!(run.token > token, "the token of {} did not increase", run.id);
                    assert!(!self.ended.contains(&run.id), "{} started an attempt after it ended", run.id);
                }
                Effect::RunEnded { run, .. } => assert!(self.ended.insert(*run), "{run} ended twice"),
                _ => {}
            }
        }
        for task in all_tasks(view) {
            let before = self.decided.insert(task.id, task.decided_until).unwrap_or(Timestamp::MIN);
            assert!(task.decided_until >= before, "the schedule watermark of {} moved backwards", task.id);
        }
    }
}

fn all_tasks(view: &View) -> Vec<TaskState> {
    // Ids are log positions and an entry here allocates only a few, so the test can enumerate them.
    (1..=view.index())
        .flat_map(|index| (0..8).map(move |position| TaskId::at(LogPosition::new(index, position))))
        .filter_map(|id| view.task(id).unwrap())
        .collect()
}

/// Checks the invariants that hold in every state.
fn assert_integrity(view: &View) {
    let violations = view.check_integrity().unwrap();
    assert!(violations.is_empty(), "at entry {}: {violations:#?}", view.index());
}

/// Returns whether a cluster at level 1 could have written the step's command.
fn exists_at_level_1(step: Step) -> bool {
    matches!(
        step,
        Step::Put { kind: 0..=3, .. }
            | Step::Pause(_)
            | Step::Resume(_)
            | Step::Delete { .. }
            | Step::Trigger { .. }
            | Step::Cancel(_)
            | Step::Fire { .. }
            | Step::Skip { .. }
            | Step::Outcome { result: 0..=4, .. }
            | Step::Attempt { .. }
            | Step::NodeUp { .. }
            | Step::NodeLost(_)
            | Step::MoveShards(_)
            | Step::NodeRemoved(_)
            | Step::TrimTimers
            | Step::PostponeTimer { .. }
            | Step::TrimLedger { .. }
            | Step::Expire { .. }
            | Step::ExpireKeys(_)
    )
}

/// Turns a step into the commands of one entry. Returns `None` if the step has nothing to act on, or the feature level
/// is too low.
fn commands_for(step: Step, m: &Machine) -> Option<Vec<Command>> {
    match step {
        Step::RaiseLevel(to) => Some(raise_to(Level(to))),
        _ if m.store.level() == Level::FIRST && !exists_at_level_1(step) => None,
        _ => command_for(step, m).map(|command| vec![command]),
    }
}

/// Turns a step into a command for the current state.
fn command_for(step: Step, m: &Machine) -> Option<Command> {
    let view = m.view();
    let tasks = all_tasks(&view);
    let live = view.live_runs(None, usize::MAX).unwrap();
    Some(match step {
        Step::Put { name: number, kind, overlap, delay } => {
            let found = view.find_task(&task_name(number)).unwrap();
            let decided = found.map_or(m.now, |task| task.decided_until.max(m.now));
            let next = Some(seconds_after(decided, delay + 1));
            let (mut spec, next) = match kind {
                4 | 5 => {
                    let labels = if number == 0 { gpu() } else { Labels::new() };
                    let fair_key = Some(number.to_string());
                    let target = Target::Queue(QueueTarget { fair_key, labels, ..QueueTarget::new("mail") });
                    let deadline = (kind == 5).then(|| Millis::from_secs(20));
                    (TaskSpec { target, deadline, priority: delay as i8 - 4, ..recurring() }, next)
                }
                6 | 7 => (spec_with_policies(number, kind == 7, delay), next),
                8 => {
                    let target = Target::Exec(ExecTarget::new(vec!["/bin/true".into()]));
                    (TaskSpec { target, ..recurring() }, next)
                }
                9 if delay % 2 == 0 => {
                    let target = Target::Queue(QueueTarget::new("mail"));
                    (TaskSpec { target, broadcast: Some(Broadcast::default()), ..recurring() }, next)
                }
                9 => {
                    let success_ratio = Some(Ratio(u32::from(delay) * 100));
                    (TaskSpec { shards: Some(u32::from(delay) % 3 + 1), success_ratio, ..recurring() }, next)
                }
                0 => (one_shot(0), next),
                1 => (manual_task(), None),
                2 => (TaskSpec { remaining: Some(2), on_finish: OnFinish::Delete, ..recurring() }, next),
                _ => (TaskSpec { pause_on_failure: Some(2), ..recurring() }, next),
            };
            spec.overlap =
                [Overlap::Allow, Overlap::Skip, Overlap::BufferOne, Overlap::BufferAll, Overlap::CancelOther]
                    [usize::from(overlap)];
            Command::PutTask(Box::new(m.prepared(task_name(number), spec, PutMode::Upsert, next)))
        }
        Step::Pause(number) => {
            Command::PauseTask(PauseTask { task: task_name(number), if_version: None, author: None })
        }
        Step::Resume(number) => {
            Command::ResumeTask(ResumeTask { task: task_name(number), if_version: None, author: None })
        }
        Step::Delete { name: number, cancel } => Command::DeleteTask(DeleteTask {
            task: task_name(number),
            if_version: None,
            cancel_runs: cancel,
            only_closes: false,
        }),
        Step::Trigger { name: number, key } => {
            let key = (key > 0).then(|| Idempotency { key: format!("key-{key}"), fingerprint: u128::from(number) });
            Command::TriggerTask(TriggerTask { task: task_name(number), idempotency: key })
        }
        Step::Cancel(number) => {
            let run = pick(&live, number)?;
            let namespace = view.task(run.task).unwrap()?.namespace;
            Command::CancelRun { namespace, run: run.id }
        }
        Step::Fire { pick: number, stale, gap } => {
            let armed: Vec<_> = tasks.iter().filter(|task| task.next.is_some()).collect();
            let task = pick(&armed, number)?;
            let scheduled_at = task.next?.scheduled_at;
            let next_occurrence = (!task.one_shot).then(|| seconds_after(scheduled_at, gap));
            let version = task.version - u32::from(stale);
            let item = FireItem {
                task: task.id,
                version,
                scheduled_at,
                decision: Decision::Fire,
                next: next_occurrence,
                calendars: Default::default(),
                covered: Default::default(),
                offsets: Vec::new(),
            };
            // The first item makes the second one stale.
            Command::Fire { lines: vec![item.clone(), item] }
        }
        Step::Skip { pick: number, reason, count, gap } => {
            let armed: Vec<_> = tasks.iter().filter(|task| task.next.is_some()).collect();
            let task = pick(&armed, number)?;
            let scheduled_at = task.next?.scheduled_at;
            let reasons = [Reason::Overlap, Reason::BeyondWindow, Reason::PolicySkip, Reason::Coalesced];
            let reason = reasons.get(usize::from(reason)).copied().unwrap_or(Reason::Paused);
            let last = seconds_after(scheduled_at, count.saturating_sub(1)).scheduled_at;
            let decision = Decision::Lapse { last, count: u64::from(count), reason };
            let next_occurrence = (!task.one_shot).then(|| seconds_after(last, gap));
            let item = FireItem {
                task: task.id,
                version: task.version,
                scheduled_at,
                decision,
                next: next_occurrence,
                calendars: Default::default(),
                covered: Default::default(),
                offsets: Vec::new(),
            };
            Command::Fire { lines: vec![item] }
        }
        Step::Outcome { pick: number, result, stale } => {
            let run = pick(&live, number)?;
            let result = [
                Outcome::Succeeded,
                Outcome::Retry { after: Millis::from_secs(3), timed_out: false },
                Outcome::Failed,
                Outcome::TimedOut,
                Outcome::Gone,
                Outcome::Missed,
            ][usize::from(result)];
            let token = Token(run.token.0 - u64::from(stale && run.token.0 > 0));
            let item = OutcomeItem {
                run: run.id,
                token,
                result,
                status: None,
                error: "because".into(),
                output: None,
                failure: None,
                breaker_delay: None,
            };
            Command::Outcomes { lines: vec![item.clone(), item] }
        }
        Step::Attempt { pick: number, action, stale } => {
            let run = pick(&live, number)?;
            let action = [AttemptAction::Retry, AttemptAction::Repeat, AttemptAction::GiveUp, AttemptAction::Expire]
                [usize::from(action)];
            let expected = Token(run.token.0 + u64::from(stale));
            Command::Attempts { lines: vec![AttemptItem { run: run.id, expected, action }] }
        }
        Step::NodeUp { node, incarnation } => {
            Command::NodeUp { node: NodeId(node.into()), incarnation: incarnation.into(), shards: every_shard_to(node) }
        }
        Step::MoveShards(node) => Command::MoveShards { shards: every_shard_to(node) },
        Step::NodeLost(node) => Command::NodeLost { node: NodeId(node.into()), shards: Vec::new() },
        Step::NodeRemoved(node) => Command::NodeRemoved { node: NodeId(node.into()) },
        // Like the scheduler, never trim past a timer that is still pending.
        Step::TrimTimers => {
            let retries = live.iter().filter_map(|run| run.retry_at);
            let leases = live.iter().filter_map(|run| run.lease()).map(|lease| lease.until);
            let deadlines = live.iter().filter(|run| run.work.is_some() || run.flow.is_some()).map(|run| run.due_at);
            let pending = runs_with_pending_steps(&view, &tasks).into_iter().filter_map(|run| run.finished_at);
            let runs = retries.chain(leases).chain(deadlines).chain(pending);
            let earliest_pending = tasks.iter().filter_map(|task| task.next).map(|next| next.due_at).chain(runs).min();
            Command::TrimTimers { before: earliest_pending.map_or(Timestamp::LAST, |open| open.min(m.now)) }
        }
        Step::PostponeTimer { pick: number, wake_at } => {
            let task = pick(&tasks, number)?;
            let wake_at = m.now.saturating_add(Millis::from_secs(wake_at.into()));
            Command::PostponeTimer { task: task.id, version: task.version, wake_at }
        }
        Step::TrimLedger { pick: number, max } => {
            Command::TrimLedger { task: pick(&tasks, number)?.id, before: m.now, max_lines: max.into() }
        }
        Step::Expire { pick: number, max } => {
            Command::ExpireTask { task: pick(&tasks, number)?.id, max_lines: max.into() }
        }
        Step::ExpireKeys(max) => Command::ExpireKeys { before: m.now, max_keys: max.into() },
        Step::FinishNamespace { max } => Command::FinishNamespace { namespace: OTHER.into(), max_keys: max.into() },
        Step::CreateNamespace => Command::CreateNamespace { namespace: OTHER.into() },
        Step::DeleteNamespace { force, max } => {
            Command::DeleteNamespace { namespace: OTHER.into(), force, max_keys: max.into() }
        }
        Step::PutQueue { limits } => {
            let concurrency = (limits > 2).then(|| u32::from(limits));
            let rate = (limits == 1).then(|| Rate { count: 1, per: Millis::from_secs(2) });
            let mut settings = QueueSettings { paused: limits == 0, rate, concurrency, ..QueueSettings::default() };
            settings.lost_after = (limits == 4).then(|| Millis::from_secs(30));
            settings.weak_after = (limits == 4).then(|| Millis::from_secs(9));
            settings.retention = (limits > 1).then(|| Millis::from_secs(30));
            let queue = if limits == 2 { HTTP_QUEUE } else { "mail" };
            Command::PutQueue { namespace: DEFAULT_NAMESPACE.into(), queue: queue.into(), settings }
        }
        Step::DeleteQueue => Command::DeleteQueue { namespace: DEFAULT_NAMESPACE.into(), queue: "mail".into() },
        Step::Claim { worker, id, max } => {
            let id = (id > 0).then(|| id.to_string());
            let mut claim = claim_of(&format!("w{worker}"), id.as_deref(), max.into());
            if worker == 0 {
                claim.about.labels = gpu();
                claim.queues.push(EXEC_QUEUE.into());
            }
            // A worker may claim from each of its queues separately.
            if max % 2 == 0 && claim.queues.len() > 1 {
                claim.queues.remove(0);
            }
            claim.about.queues = claim.queues.clone();
            claim.queues.insert(0, private_queue("mail", &claim.worker.name));
            Command::Claim(Box::new(claim))
        }
        Step::Heartbeat { pick: number, stale } => {
            let run = pick(&live, number)?;
            let token = Token(run.token.0 + u64::from(stale));
            let checkpoint = (number % 2 == 0).then(|| Json::from_value(&number.into()));
            let lines = vec![HeartbeatItem { run: run.id, token, progress: None, checkpoint, progress_data: None }];
            Command::Beat(Box::new(Beat { worker: worker("w0"), lines }))
        }
        Step::Complete { pick: number, result, stale } => {
            let run = pick(&live, number)?;
            let prepared =
                Some(if result == 1 { Outcome::Failed } else { Outcome::Retry { after: Millis(9), timed_out: false } });
            let result = match result {
                0 => Completion::Succeeded { output: Some(Json::from_value(&number.into())) },
                3 => Completion::Released,
                _ => Completion::Failed { error: "why".into(), retry: Default::default(), prepared },
            };
            let item = CompleteItem::new(run.id, Token(run.token.0 + u64::from(stale)), result);
            // The second item is a duplicate completion.
            Command::Complete(Box::new(Complete { worker: worker("w0"), lines: vec![item.clone(), item] }))
        }
        Step::EndLease { pick: number, action } => {
            let leased: Vec<_> = live.iter().filter(|run| run.lease().is_some()).collect();
            let run = pick(&leased, number)?;
            let retry_after = (number % 2 == 0).then_some(Millis::from_secs(2));
            let action = [
                AttemptAction::Return,
                AttemptAction::Extend,
                AttemptAction::TimeOut { retry_after },
                AttemptAction::Repeat,
                AttemptAction::GiveUp,
            ][usize::from(action)];
            Command::Attempts { lines: vec![AttemptItem { run: run.id, expected: run.token, action }] }
        }
        Step::Retry { pick: number, forget } => {
            let runs = tasks.iter().flat_map(|task| view.runs_of(task.id, &Default::default()).unwrap().items);
            let runs: Vec<Run> = runs.collect();
            let run = pick(&runs, number)?;
            let namespace = view.task(run.task).unwrap()?.namespace;
            let payload = (number % 2 == 0).then(|| Json::from_value(&number.into()));
            if forget {
                return Some(Command::ForgetDead { namespace, runs: vec![run.id] });
            }
            Command::RetryRun(Box::new(RetryRun { namespace, run: run.id, payload, idempotency: None }))
        }
        Step::SetWorkerMode(order) => {
            Command::OrderWorker { worker: worker("w1"), spares_backups: Default::default(), order }
        }
        Step::TouchWorkers => {
            let workers = vec![(worker("w1"), AboutWorker::default())];
            Command::HearWorkers { workers }
        }
        Step::Start { name: number, key } => {
            let TaskName { namespace, name } = task_name(number);
            let payload = (key > 0).then(|| Json::from_value(&key.into()));
            let carried = RunContext { concurrency: (key > 1).then(|| key.to_string()), ..RunContext::default() };
            let what = RunSource::Task(name);
            Command::StartRun(Box::new(StartRun {
                namespace,
                what,
                payload,
                carried,
                idempotency: None,
                options: None,
            }))
        }
        Step::Stop { pick: number, within } => {
            let run = pick(&live, number)?;
            let namespace = view.task(run.task).unwrap()?.namespace;
            Command::StopRun { namespace, run: run.id, within: Millis::from_secs(within.into()) }
        }
        Step::Prioritize { pick: number, priority } => {
            let run = pick(&live, number)?;
            let namespace = view.task(run.task).unwrap()?.namespace;
            Command::PrioritizeRun { namespace, run: run.id, priority }
        }
        Step::RetryNow(number) => {
            let waiting: Vec<_> = live.iter().filter(|run| run.state == RunState::Retrying).collect();
            let run = pick(&waiting, number)?;
            let namespace = view.task(run.task).unwrap()?.namespace;
            Command::RetryNow { namespace, run: run.id }
        }
        Step::Follow(number) => {
            let pending = runs_with_pending_steps(&view, &tasks);
            let run = pick(&pending, number)?;
            let action = if run.has_pending_parts() { AttemptAction::Parts } else { AttemptAction::Follow };
            let item = AttemptItem { run: run.id, expected: run.token, action };
            // The second item is a duplicate.
            Command::Attempts { lines: vec![item.clone(), item] }
        }
        Step::Audit(number) => {
            let by = Actor { name: format!("token:{number}"), ..Actor::default() };
            Command::Audit { rows: vec![AuditRow { by, count: 1, ..AuditRow::default() }; 2] }
        }
        Step::TrimAudit { kept, max } => {
            let before = m.now.saturating_sub(Millis::from_secs(60));
            Command::TrimAudit { before, kept: kept.into(), max_rows: max.into() }
        }
        Step::RaiseLevel(_) | Step::Wait(_) => return None,
    })
}

/// Returns the runs that have parts to create or cancel, or a follow-up to apply.
fn runs_with_pending_steps(view: &View, tasks: &[TaskState]) -> Vec<Run> {
    let runs = tasks.iter().flat_map(|task| view.runs_of(task.id, &Default::default()).unwrap().items);
    runs.filter(Run::has_immediate_step).collect()
}

/// Builds a task with shared limits, successors and a callback, depending on `number` and `variant`.
fn spec_with_policies(number: u8, for_workers: bool, variant: u8) -> TaskSpec {
    let target = Target::Queue(QueueTarget::new("mail"));
    let mode = [DedupMode::Reject, DedupMode::Replace, DedupMode::Extend][usize::from(variant % 3)];
    let dedup = Dedup { key: "one".into(), ttl: Millis::from_secs(15), mode };
    let rate = Rate { count: 1, per: Millis::from_secs(2) };
    TaskSpec {
        target: if for_workers { target } else { recurring().target },
        priority: variant as i8,
        deadline: (variant % 4 == 3).then(|| Millis::from_secs(25)),
        concurrency: (variant < 7).then(|| Concurrency { key: "2".into(), limit: u32::from(variant % 2) + 1 }),
        rate_limit: (variant % 3 == 1).then(|| RateLimit { key: "all".into(), rate }),
        dedup: (variant > 5).then_some(dedup),
        start_by: (variant % 2 == 1).then(|| Millis::from_secs(9)),
        // The successor always has a higher number, so there is no cycle.
        on_success: (number < 2).then(|| format!("task-{}", number + 1)),
        on_end: (number == 0).then(|| "task-1".into()),
        callback: match recurring().target {
            Target::Http(receiver) if variant.is_multiple_of(4) => Some(receiver),
            _ => None,
        },
        ..recurring()
    }
}

/// Runs a history, checks the invariants after every entry, and returns the final state and the log.
pub fn run_history(steps: &[Step]) -> (Machine, Vec<(u64, Entry)>) {
    // Two thirds of the histories start at the newest level. The rest start lower and may see the level rise.
    let level = match steps.len() % 6 {
        0 => Level::FIRST,
        3 => Level::BASELINE,
        _ => Level::NEWEST,
    };
    let mut m = Machine::at_level(level).with_node();
    let mut checker = HistoryChecker::default();
    for step in steps {
        if let Step::Wait(secs) = step {
            m.now = m.now.saturating_add(Millis::from_secs(u64::from(*secs)));
        }
        let Some(commands) = commands_for(*step, &m) else { continue };
        let before = m.view();
        m.run_all(commands);
        let view = m.view();
        checker.observe(&m.effects, &view);
        check_effects(&before, &view, &m.effects);
        assert_integrity(&view);
    }
    let log = m.log.clone();
    (m, log)
}

/// Replays a log on a new disk with `chunk` entries per commit. With `reopen`, reopens the store before each chunk.
fn replay(log: &[(u64, Entry)], chunk: usize, reopen: bool) -> Vec<String> {
    let disk = MemDisk::new();
    let mut store = Store::open(disk.attach()).unwrap();
    let mut applier = store.applier();
    for entries in log.chunks(chunk) {
        if reopen {
            // The disk can be open only once at a time.
            drop((applier, store));
            store = Store::open(disk.attach()).unwrap();
            applier = store.applier();
        }
        for (index, entry) in entries {
            applier.apply(*index, entry).unwrap();
        }
        applier.commit(entries.last().unwrap().0, b"mark").unwrap();
    }
    rows(&store.view())
}

/// Returns every replicated row as text.
fn rows(view: &View) -> Vec<String> {
    let read = |cursor: &[u8]| view.dump_page(cursor).unwrap();
    let pages = std::iter::successors(read(&[]), |page| read(page.next.as_ref()?));
    let texts = |page: crate::DumpPage| {
        page.rows.into_iter().map(move |(key, value)| format!("{} {key:02x?} {value:02x?}", page.family))
    };
    pages.flat_map(texts).collect()
}

proptest! {
    #[test]
    fn invariants_hold_along_every_history(steps in proptest::collection::vec(any_step(), 1..80)) {
        let (m, log) = run_history(&steps);
        let expected = rows(&m.view());
        for (chunk, reopen) in [(1, true), (3, false), (7, true), (log.len().max(1), false)] {
            let replayed = replay(&log, chunk, reopen);
            let difference = replayed.iter().zip(&expected).find(|(replayed, expected)| replayed != expected);
            prop_assert_eq!((difference, replayed.len()), (None, expected.len()), "in chunks of {}", chunk);
        }
    }

    #[test]
    fn invariants_hold_after_time_is_set_back(steps in proptest::collection::vec(any_step(), 1..80), share in 0..10_u64) {
        let (m, _) = run_history(&steps);
        let now = at(0).saturating_add(Millis(m.view().time().since(at(0)).0 * share / 10));
        prop_assert_eq!(m.set_time_back(now).0.view().time(), now);
    }

    #[test]
    fn view_is_unaffected_by_later_writes(
        before in proptest::collection::vec(any_step(), 1..40),
        after in proptest::collection::vec(any_step(), 1..40),
    ) {
        let (mut m, _) = run_history(&before);
        let view = m.view();
        let digest = view.digest().unwrap();
        let live = view.live_runs(None, usize::MAX).unwrap();
        for step in after {
            if let Some(commands) = commands_for(step, &m) {
                m.run_all(commands);
                m.view().live_runs(None, usize::MAX).unwrap();
            }
        }
        prop_assert_eq!(view.digest().unwrap(), digest);
        prop_assert_eq!(view.live_runs(None, usize::MAX).unwrap(), live);
        assert_integrity(&view);
    }
}

#[test]
fn every_key_starts_with_the_partition() {
    let mut m = Machine::new();
    let every = m.create("every", recurring(), next(60));
    m.fire(every, next(120));
    m.run(Command::CreateNamespace { namespace: "other".into() });
    let key = Idempotency { key: "again".into(), fingerprint: 5 };
    m.run(Command::TriggerTask(TriggerTask { task: named("every"), idempotency: Some(key) }));
    let view = m.view();
    let families = crate::schema::FAMILIES.into_iter();
    let rows = families.flat_map(|family| view.read().scan(family, Bound::Unbounded, Bound::Unbounded, false));
    let keys: Vec<_> = rows.map(|row| row.unwrap().0).collect();
    assert!(keys.len() > 10);
    assert!(keys.iter().all(|key| key[0] == 0));
}

/// The applier must receive every entry once, in order.
#[test]
#[should_panic(expected = "comes after")]
fn an_entry_is_not_applied_twice() {
    let mut m = Machine::new();
    let applier: &mut Applier = &mut m.applier;
    applier.apply(m.index, &Entry { time: at(0), commands: Vec::new() }).unwrap();
}

#[test]
#[should_panic(expected = "comes after")]
fn an_entry_is_not_committed_twice() {
    let mut m = Machine::new();
    m.applier.commit(m.index, b"mark").unwrap();
}

#[test]
#[should_panic(expected = "is applied")]
fn commit_index_cannot_be_below_the_applied_index() {
    let mut m = Machine::new();
    m.applier.apply(m.index + 2, &Entry { time: m.now, commands: Vec::new() }).unwrap();
    m.applier.commit(m.index + 1, b"mark").unwrap();
}

#[test]
#[should_panic(expected = "earlier than the previous entry")]
fn log_time_never_goes_back() {
    let mut m = Machine::new();
    m.applier.apply(m.index + 1, &Entry { time: at(-1), commands: Vec::new() }).unwrap();
}

/// The caller uses this size to decide when to commit the batch.
#[test]
fn applier_reports_its_pending_bytes() {
    let mut m = Machine::new();
    let baseline = m.applier.pending_bytes();
    let role = Role { tokens_expire_with_maker: false, rights: vec![Right::Read] };
    let commands = vec![Command::PutRole { name: "reader".into(), role }];
    m.applier.apply(m.index + 1, &Entry { time: m.now, commands }).unwrap();
    assert!(m.applier.pending_bytes() > baseline + "reader".len());
    m.applier.commit(m.index + 1, b"mark").unwrap();
    assert_eq!(m.applier.pending_bytes(), baseline);
}
