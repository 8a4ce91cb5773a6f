//! Orders whose runs share limits with others, and what follows them.
//!
//! Errands and what is reported of them go one at a time, whatever task they are of, and two for a while (see
//! [`super::clerk`]). Of two letters with one number one is enough, and letters leave apart. A draft takes the place of the
//! one before, if nobody has begun with that.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use campanile_client::{Client, Condition, Error, NamedTask, TaskQuery};
use campanile_model::api::{DeadRequest, DeadRun, Page, RunView, TaskView, TriggerRequest};
use campanile_model::{
    Broadcast, CatchUp, Concurrency, Dedup, DedupMode, ExecTarget, HTTP_QUEUE, HandlerTarget, HttpMethod, HttpTarget,
    Json, Labels, Millis, NodeId, QueueTarget, RateLimit, Ratio, Retry, RunId, RunState, Schedule, Target, TaskId,
    TaskSpec, limits,
};
use rand::RngExt;
use rand::rngs::SmallRng;

use super::{GRACE, Hours, NARROW, Nodes, spec};
use crate::drive::recorder::Recorder;
use crate::history::{Event, Joined, Work};

/// So many errands and reports are under way in this queue at one time, at most.
pub(super) const SIDE: &str = "side";
pub(super) const WIDEST: u32 = if cfg!(madsim) { 2 } else { 1 };
pub(super) const POST: &str = "post";
/// Runs come into these when their keys allow it. Then nothing holds them back.
pub const LINED: [&str; 2] = [SIDE, POST];

/// Each is followed by a report.
const ERRAND: &str = "errand";
pub(super) const REPORT: &str = "report";
/// An errand that is not worth it later.
const HASTY: &str = "hasty";
const LETTER: &str = "letter";
const DRAFT: &str = "draft";
/// Only a worker that has a lathe can do it.
pub const TURNING: &str = "turning";
const LATHE: (&str, &str) = ("tool", "lathe");
pub(super) const TASKS: [&str; 6] = [ERRAND, REPORT, HASTY, LETTER, DRAFT, TURNING];

/// What nodes do themselves: a command, and a function of the service that embeds them, which a process of its own does not
/// have.
pub(super) const MILL: &str = "mill";
pub const PRESS: &str = "press";
/// How long they take, in milliseconds.
const MILLS_MS: u64 = 5000;
pub const PRESSES_MS: u64 = 2000;
/// A command that no node can run.
pub(super) const QUERN: &str = "quern";
/// A command that exits with 3.
const FAILING: &str = "failing";
/// A queue that is created and deleted.
const TEMPORARY: &str = "temporary";
/// The task and the queue of workers that are processes of their own, where nodes are real ones.
pub const FORGE: &str = "forge";
/// Somebody has a webhook sent to a node of the cluster, which is not let go there. Of real nodes nobody here knows the addresses.
const PRANK: &str = "prank";
/// What none of the workshop's own workers does. In the end it is told how these runs are.
pub(super) const OF_OTHERS: &[&str] = if cfg!(madsim) { &[PRANK, MILL, PRESS, SENTRY] } else { &[MILL, FORGE] };
/// So much of it is ordered every time that some is always under way when a real process is struck.
const STEADY: &[&str] = if cfg!(madsim) { &[] } else { &[MILL, MILL, MILL, FORGE, FORGE] };
/// Each is done in parts by that function, which refuses the first of them. Of the one that is enough, of the other it is not.
const HARVEST: &str = "harvest";
const GLEANING: &str = "gleaning";
pub(super) const IN_PARTS: &[&str] =
    if cfg!(madsim) { &[STOCKTAKING, HARVEST, GLEANING, DRILL, PATROL] } else { &[STOCKTAKING] };
const FIELDS: u32 = 3;
/// Why the first of them is refused.
pub const BARE: &str = "the first field is bare";
/// What every worker does once, what every node does, and what the nodes of one wing do.
pub const STOCKTAKING: &str = "stocktaking";
const DRILL: &str = "drill";
const PATROL: &str = "patrol";
/// What any node of the other wing does.
const SENTRY: &str = "sentry";
/// The label of nodes that says where they stand, and what it says of those on patrol, and of those who stand sentry.
pub const WING: &str = "wing";
const WEST: &str = "west";
pub const EAST: &str = "east";
/// The file in which programs complain of each other.
pub const COMPLAINTS: &str = "complaints";
/// So many dead letters are sent again in the end.
const SENT_AGAIN: u32 = 3;
/// How the reason begins for which an attempt has failed that no node could make.
const UNABLE: &str = "no node can run it";

/// In which wing a node stands.
pub fn wing(node: NodeId) -> &'static str {
    if node.0.is_multiple_of(2) { WEST } else { EAST }
}

/// Whether a node has the mill's program: every third does not.
pub fn has_mill(node: NodeId) -> bool {
    !node.0.is_multiple_of(3)
}

/// How long ago a press has ended that is let go so long after it began. One that should have been done by then, and is
/// not, stood still with its node: it has done nothing since.
pub fn pressed_ago(began_ago: Duration, is_done: bool) -> Duration {
    if is_done { Duration::ZERO } else { began_ago.saturating_sub(Duration::from_millis(PRESSES_MS)) }
}

/// How a run is in the end that nobody here has done.
pub(super) fn made(view: &RunView) -> Work {
    let takes_ms = match view.task.as_deref() {
        Some(MILL) => MILLS_MS,
        // One is a webhook, and the other is never done.
        Some(PRANK | QUERN) => 0,
        _ => PRESSES_MS,
    };
    let unable = view.attempts.iter().filter(|attempt| attempt.error.starts_with(UNABLE));
    // Nobody is to blame for what no node can do.
    let unable = unable.filter(|_| view.task.as_deref() != Some(QUERN)).map(|attempt| attempt.ended_at).collect();
    let refused = view.attempts.iter().position(|attempt| attempt.error.starts_with(BARE));
    let went_on = refused.is_some_and(|place| place + 1 < view.attempts.len());
    Work::Made { run: view.id, state: view.state, takes_ms: if cfg!(madsim) { takes_ms } else { 0 }, unable, went_on }
}

/// The labels of a worker.
pub(super) fn equipped(has_lathe: bool) -> Labels {
    let tool = if has_lathe { LATHE } else { ("tool", "file") };
    [(tool.0.to_owned(), tool.1.to_owned())].into()
}

/// Letters leave so far apart.
pub const LETTERS_APART: Millis = Millis(500);

/// All that is ordered here.
pub(super) fn tasks(locks: Option<&Path>) -> Vec<(&'static str, TaskSpec)> {
    let posted = |key: &str, mode| TaskSpec {
        dedup: Some(Dedup { key: key.into(), ttl: Millis::from_hours(1), mode }),
        rate_limit: Some(RateLimit { key: "{{ queue }}".into(), rate: "2/s".parse().expect("a rate") }),
        ..spec(Vec::new(), POST, None)
    };
    let mut tasks = Vec::from(at_the_side(1));
    tasks.extend(super::clerk::tickets());
    tasks.push(super::clerk::bench());
    tasks.extend(super::papers::tasks());
    tasks.extend([
        (LETTER, posted("letter-{{ payload }}", DedupMode::Extend)),
        (DRAFT, posted("draft", DedupMode::Replace)),
        (TURNING, turning()),
        (MILL, of_nodes(Target::Exec(milling(locks)))),
        (QUERN, grinding()),
        (
            FAILING,
            TaskSpec {
                target: Target::Exec(ExecTarget::new(["/bin/sleep", "0", "3"].map(String::from).into())),
                ..grinding()
            },
        ),
        (PRESS, pressing()),
        (PRANK, pranking()),
        (HARVEST, TaskSpec { shards: Some(FIELDS), success_ratio: Some(Ratio(600)), ..pressing() }),
        (GLEANING, TaskSpec { shards: Some(FIELDS), ..pressing() }),
        (STOCKTAKING, by_each(spec(Vec::new(), NARROW, None))),
        (DRILL, by_each(pressing())),
        (PATROL, TaskSpec { broadcast: Some(Broadcast { labels: of_wing(WEST) }), ..by_each(pressing()) }),
        (SENTRY, standing()),
    ]);
    if !cfg!(madsim) {
        tasks.push((FORGE, spec(Vec::new(), FORGE, None)));
    }
    tasks
}

pub(super) async fn open(nodes: &mut Nodes, locks: Option<&Path>, recorder: &Recorder) {
    let mut are_there = true;
    for (name, spec) in &tasks(locks) {
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await.map(drop) };
        are_there &= nodes.insist(put).await.is_ok();
    }
    if are_there {
        recorder.record(Event::Work(Work::Limited { queue: SIDE.to_owned(), concurrency: WIDEST }));
        for queue in LINED {
            recorder.record(Event::Work(Work::Lined { queue: queue.to_owned() }));
        }
    }
    if are_there && cfg!(madsim) {
        // The first thing that any node is to do here is for all of them. Then comes what takes longest, and what none can do.
        for task in [DRILL, PATROL, MILL, QUERN, FAILING] {
            let _ = nodes.insist(|client| async move { client.trigger_task(task, None).await.map(drop) }).await;
        }
        let _ = nodes.ask(|client| async move { client.put_queue(TEMPORARY, &Default::default()).await }).await;
        let _ = nodes.ask(|client| async move { client.delete_queue(TEMPORARY).await }).await;
    }
}

/// Tasks whose runs share a limit, which is this. A report goes before errands that came a moment earlier.
pub(super) fn at_the_side(limit: u32) -> [(&'static str, TaskSpec); 3] {
    let one_by_one = || Some(Concurrency { key: "one".into(), limit });
    let side = || TaskSpec { concurrency: one_by_one(), ..spec(Vec::new(), SIDE, None) };
    [
        (ERRAND, TaskSpec { on_end: Some(REPORT.into()), ..side() }),
        (REPORT, TaskSpec { priority: 1, ..side() }),
        (HASTY, hasty(side())),
    ]
}

/// What takes a few seconds.
fn milling(locks: Option<&Path>) -> ExecTarget {
    let Some(locks) = locks else { return ExecTarget::new(vec!["/bin/sleep".into(), (MILLS_MS / 1000).to_string()]) };
    let argv = vec![MILLING.into(), locks.display().to_string(), COMPLAINTS.into()];
    ExecTarget { shell: true, ..ExecTarget::new(argv) }
}

/// A real program has its run's file in the directory `$1` locked for as long as anything of it lives: what does the work has left
/// its session, inherits the lock, and goes on for longer than a lease if it loses its program. If another one has the lock, it
/// complains in the file `$2` there; else it leaves its token.
const MILLING: &str = r#"exec 9>>"$1/$CAMPANILE_RUN_ID"
flock -n -E 75 9
case $? in
    0) echo "$CAMPANILE_FENCING_TOKEN" >&9 ;;
    75) echo "$CAMPANILE_RUN_ID" >>"$1/$2" ;;
    *) exit 9 ;;
esac
setsid sh -c 'sleep 3; kill -0 $0 || sleep 20' $$ &
wait"#;

/// It is told of where it fails, and somebody is called who never answers.
fn hasty(spec: TaskSpec) -> TaskSpec {
    let (start_by, on_failure) = (Some(Millis(1500)), Some(REPORT.to_owned()));
    TaskSpec { start_by, on_failure, callback: Some(nobody()), ..spec }
}

fn nobody() -> HttpTarget {
    HttpTarget::new(if cfg!(madsim) { "http://10.0.9.1:1/" } else { "http://127.0.0.1:1/" })
}

fn of_nodes(target: Target) -> TaskSpec {
    TaskSpec { target, ..spec(Vec::new(), NARROW, None) }
}

fn grinding() -> TaskSpec {
    let retry = Retry { max_attempts: 1, ..Retry::default() };
    TaskSpec { retry, ..of_nodes(Target::Exec(ExecTarget::new(vec!["/bin/quern".into()]))) }
}

fn pranking() -> TaskSpec {
    of_nodes(Target::Http(HttpTarget { method: HttpMethod::Get, ..HttpTarget::new("http://10.0.0.1:7701/livez") }))
}

fn pressing() -> TaskSpec {
    of_nodes(Target::Handler(HandlerTarget::new(PRESS)))
}

/// Not all do it in time: some are silent, and some have gone.
fn by_each(spec: TaskSpec) -> TaskSpec {
    let broadcast = Some(Broadcast::default());
    TaskSpec { broadcast, success_ratio: Some(Ratio(500)), start_by: Some(Millis::from_secs(5)), ..spec }
}

fn of_wing(wing: &str) -> Labels {
    [(WING.to_owned(), wing.to_owned())].into()
}

/// There may be nobody in that wing, or nobody any more once a sentry was lost. `start_by` does not end what has begun.
fn standing() -> TaskSpec {
    let target = HandlerTarget { labels: of_wing(EAST), ..HandlerTarget::new(PRESS) };
    let (start_by, deadline) = (Some(Millis::from_secs(5)), Some(Millis::from_secs(30)));
    TaskSpec { start_by, deadline, ..of_nodes(Target::Handler(target)) }
}

fn turning() -> TaskSpec {
    let target = Target::Queue(QueueTarget { labels: equipped(true), ..QueueTarget::new(NARROW) });
    TaskSpec { target, on_success: Some(REPORT.to_owned()), ..spec(Vec::new(), NARROW, None) }
}

/// Whether a report is to follow such a run.
pub(super) fn is_reported(task: &str, state: RunState) -> bool {
    let has_failed = matches!(state, RunState::Failed | RunState::TimedOut | RunState::Missed);
    task == ERRAND || (task == HASTY && has_failed) || (task == TURNING && state == RunState::Succeeded)
}

/// What customers want beside the usual.
pub(super) async fn order(
    nodes: &mut Nodes,
    hours: &Hours,
    draft: &mut Option<RunId>,
    rng: &mut SmallRng,
    recorder: &Recorder,
) {
    for task in STEADY {
        trigger(nodes, hours, task, None, rng, recorder).await;
    }
    for task in [ERRAND, HASTY, ERRAND, TURNING].into_iter().chain(OF_OTHERS.iter().copied()) {
        let run = if rng.random_bool(0.3) { trigger(nodes, hours, task, None, rng, recorder).await } else { None };
        // What is told of where it fails is not told of where nobody wants it any more.
        if let Some(run) = run.filter(|_| task == HASTY && rng.random_bool(0.5)) {
            super::revoke(nodes, run, Millis(0), recorder).await;
        }
    }
    for task in IN_PARTS {
        let run = if rng.random_bool(0.2) { trigger(nodes, hours, task, None, rng, recorder).await } else { None };
        if let Some(run) = run.filter(|_| rng.random_bool(0.3)) {
            // In the first moment its parts are still being made.
            let within_ms = if rng.random_bool(0.5) { 10 } else { 2500 };
            tokio::time::sleep(Duration::from_millis(rng.random_range(0..within_ms))).await;
            super::revoke(nodes, run, Millis(rng.random_range(0..2) * GRACE.0), recorder).await;
        }
    }
    for _ in 0..rng.random_range(0..4) {
        let number = rng.random_range(0..1_000_000_000_u64);
        for _ in 0..2 {
            let asked = recorder.now();
            let payload = Some(Json::from_value(&number.into()));
            let Some(run) = trigger(nodes, hours, LETTER, payload, rng, recorder).await else { break };
            recorder.record(Event::Work(Work::Posted { run, number, asked }));
        }
    }
    if rng.random_bool(0.4) {
        // Whatever becomes of this order, the one before may have given way to it.
        draft.iter().for_each(|run| recorder.record(Event::Work(Work::Revoked { run: *run })));
        *draft = trigger(nodes, hours, DRAFT, None, rng, recorder).await.or(*draft);
    }
}

/// Who has stood sentry, if that is what a run is.
pub(super) fn stood(view: &RunView) -> impl Iterator<Item = Work> {
    let attempts = view.attempts.iter().filter(move |_| view.task.as_deref() == Some(SENTRY));
    attempts.map(move |attempt| Work::Stood { run: view.id, node: attempt.node })
}

/// Now and then creates a one-shot whose webhook goes to somebody who never answers. It fails for good, and its task
/// would soon be removed if the queue did not keep its dead letter.
pub(super) async fn dare(nodes: &mut Nodes, hours: &Hours, rng: &mut SmallRng) -> Option<TaskId> {
    let (is_dared, key) = (rng.random_bool(0.3), format!("{:016x}", rng.random::<u64>()));
    let spec = TaskSpec {
        retry: Retry { max_attempts: 1, ..Retry::default() },
        // It is not to be missed, whatever clocks do.
        catch_up: CatchUp { window: Millis::from_days(366), ..CatchUp::default() },
        timeout: Millis::from_secs(2),
        ..TaskSpec::new(vec![Schedule::Delay(Millis(0))], Target::Http(nobody()))
    };
    let task = NamedTask { name: None, state: None, decided_until: None, spec };
    let create = |client: Client| {
        let (task, key) = (task.clone(), key.clone());
        async move { client.create_task(&task, Some(&key)).await }
    };
    if is_dared { super::until_answered(nodes, hours, create).await.map(|created| created.id) } else { None }
}

/// Tells how webhooks have ended, and which of them are dead letters. Until then nobody starts those again or purges them.
pub(super) async fn tell_webhooks(nodes: &mut Nodes, dared: &[TaskId], recorder: &Recorder) -> Result<(), Error> {
    let (sent, mut failed) = (super::runs_of(nodes, PRANK).await?, Vec::new());
    for task in dared {
        match super::runs_of(nodes, &task.to_string()).await {
            // It has yet to fire.
            Ok(runs) if !runs.iter().any(|run| run.state.is_finished()) => {}
            Err(error) if error.code() != Some("task_not_found") => return Err(error),
            _ => failed.push(*task),
        }
    }
    let (mut dead, mut token) = (Vec::new(), None::<String>);
    loop {
        let list = |client: Client| {
            let token = token.clone();
            async move { client.list_dead(HTTP_QUEUE, None, token.as_deref()).await }
        };
        let page = nodes.insist(list).await?;
        dead.extend(page.items);
        token = page.next_page_token;
        if token.is_none() {
            break;
        }
    }
    for RunView { id: run, state, .. } in sent {
        let is_dead = dead.iter().any(|dead| dead.id == run);
        recorder.record(Event::Work(Work::Sent { run, state, is_dead }));
    }
    for task in failed {
        let is_dead = dead.iter().any(|dead| dead.task_id == task);
        recorder.record(Event::Work(Work::Dared { task, is_dead }));
    }
    Ok(())
}

/// Records how each attempt of the commands with a known exit code ended.
pub(super) async fn tell_commands(nodes: &mut Nodes, recorder: &Recorder) -> Result<(), Error> {
    for (task, takes_ms, should_succeed) in [(MILL, MILLS_MS, true), (FAILING, 0, false)] {
        for run in super::runs_of(nodes, task).await? {
            // Whether a node has the program is for another checker.
            for attempt in run.attempts.iter().filter(|attempt| !attempt.error.starts_with(UNABLE)) {
                let succeeded = attempt.result == campanile_model::AttemptResult::Succeeded;
                recorder.record(Event::Work(Work::Attempted {
                    run: run.id,
                    ended: attempt.ended_at,
                    takes_ms,
                    succeeded,
                    should_succeed,
                }));
            }
        }
    }
    Ok(())
}

/// Has some dead letters sent again, and then the same ones once more, as somebody does who has not heard the answer.
pub(super) async fn send_again(nodes: &mut Nodes, recorder: &Recorder) {
    let some = DeadRequest { max: SENT_AGAIN, ..DeadRequest::default() };
    let sent = nodes.ask(|client| async move { client.replay_dead(HTTP_QUEUE, &some).await }).await;
    let sent = sent.map(|answer| answer.runs).unwrap_or_default();
    let same = DeadRequest { runs: Some(sent.iter().map(|letter| letter.run).collect()), ..DeadRequest::default() };
    let again = nodes.ask(|client| async move { client.replay_dead(HTTP_QUEUE, &same).await }).await;
    let again = again.map(|answer| answer.runs).unwrap_or_default();
    for DeadRun { run: letter, replayed_as, .. } in sent {
        let second = again.iter().find(|again| again.run == letter).and_then(|again| again.replayed_as);
        if let Some((run, told)) = replayed_as.zip(second) {
            recorder.record(Event::Work(Work::Again { run, told, lasts_ms: limits::DEAD_KEPT_MAX.0 }));
        }
    }
}

async fn list_tasks(nodes: &mut Nodes, query: &TaskQuery) -> Result<Page<TaskView>, Error> {
    let list = |client: Client| {
        let query = query.clone();
        async move { client.list_tasks(&query).await }
    };
    nodes.insist(list).await
}

/// Somebody is called who never answers, which would go on for a day: tells how far each call has come, and ends it.
pub(super) async fn hang_up(nodes: &mut Nodes, ended: &mut BTreeSet<TaskId>, recorder: &Recorder) -> Result<(), Error> {
    let mut query = TaskQuery::default();
    loop {
        let page = list_tasks(nodes, &query).await?;
        for task in page.items {
            if !task.spec.labels.contains_key("campanile/callback-of") || ended.contains(&task.id) {
                continue;
            }
            // One that has yet to fire has a run at the next look, and one that has gone meanwhile has none.
            let runs = super::runs_of(nodes, &task.id.to_string()).await.unwrap_or_default();
            for RunView { id: run, state, attempt, .. } in runs {
                recorder.record(Event::Work(Work::Called { run, state, attempt }));
                if !state.is_finished() {
                    let _ = nodes.insist(|client| async move { client.cancel_run(run).await.map(drop) }).await;
                }
                ended.insert(task.id);
            }
        }
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            return Ok(());
        }
    }
}

/// Tells how a run is that is done in parts, and how they are.
pub(super) async fn tell_parts(nodes: &mut Nodes, whole: &RunView, recorder: &Recorder) -> Result<(), Error> {
    let Some(parts) = whole.parts else { return Ok(()) };
    let label = Some(("campanile/part-of".to_owned(), whole.id.to_string()));
    let mut query = TaskQuery { label, ..TaskQuery::default() };
    let (mut ends, mut meant) = (Vec::new(), Vec::new());
    loop {
        let page = list_tasks(nodes, &query).await?;
        for task in page.items {
            let runs = match super::runs_of(nodes, &task.id.to_string()).await {
                // A part that is over does not stay for ever: it has gone since it was listed.
                Err(error) if error.code() == Some("task_not_found") => continue,
                runs => runs?,
            };
            // What somebody has started again later is no part of it any more.
            let first = runs.iter().map(|run| run.id).min();
            for run in &runs {
                let (is_followed, caused_by) = (false, None);
                recorder.record(Event::Work(if whole.task.as_deref() == Some(STOCKTAKING) {
                    Work::Left { run: run.id, state: run.state, is_followed, caused_by, ended: run.finished_at }
                } else {
                    made(run)
                }));
                ends.extend(run.part.filter(|_| Some(run.id) == first).map(|part| (part.index, run.state)));
                meant.extend(task.spec.labels.get("campanile/worker").map(|worker| (run.id, worker.clone())));
            }
        }
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            break;
        }
    }
    let (run, state, by_nodes) = (whole.id, whole.state, whole.task.as_deref() == Some(DRILL));
    let by_wing = (whole.task.as_deref() == Some(PATROL)).then(|| WEST.to_owned());
    recorder.record(Event::Work(Work::Joined(Joined { run, state, parts, ends, meant, by_nodes, by_wing })));
    Ok(())
}

/// The run that the customer is told, unless it goes elsewhere.
async fn trigger(
    nodes: &mut Nodes,
    hours: &Hours,
    task: &str,
    payload: Option<Json>,
    rng: &mut SmallRng,
    recorder: &Recorder,
) -> Option<RunId> {
    let (key, request) = (format!("{:016x}", rng.random::<u64>()), TriggerRequest { payload });
    // What such a run brings about belongs to the same trace.
    let trace = &rng.random_bool(0.5).then(|| format!("00-{key}{key}-{key}-01"));
    let run = super::until_answered(nodes, hours, |client| {
        let (key, request) = (key.clone(), request.clone());
        async move {
            let client = if let Some(trace) = trace { client.with_trace(trace)? } else { client };
            client.trigger_task_with(task, &request, Some(&key)).await
        }
    });
    let run = run.await?.run;
    recorder.record(Event::Work(Work::Ordered { run }));
    Some(run)
}

#[cfg(test)]
mod tests {
    use super::super::{LOOKS, PAUSE};
    use super::*;

    #[test]
    fn a_press_that_stands_still_does_nothing() {
        let ago = |ms, is_done| pressed_ago(Duration::from_millis(ms), is_done).as_millis();
        assert_eq!(ago(500, false), 0, "it is ended at work");
        assert_eq!(ago(13_000, false), 11_000, "its node has stood still");
        assert_eq!(ago(13_000, true), 0, "its node has stood still, and it went on all the same");
    }

    #[test]
    fn what_only_some_nodes_may_do_ends_when_they_have_gone() {
        // Workers stay to the end.
        let is_for_nodes = |spec: &TaskSpec| !matches!(spec.target, Target::Queue(_));
        let is_choosy = |spec: &TaskSpec| spec.target.labels().is_some_and(|labels| !labels.is_empty());
        let patience = PAUSE * u32::try_from(LOOKS).unwrap();
        let mut choosy = tasks(None);
        // A part for one node has a deadline in any case.
        choosy.retain(|(_, spec)| is_for_nodes(spec) && is_choosy(spec) && spec.broadcast.is_none());
        assert!(!choosy.is_empty());
        for (name, spec) in choosy {
            let ends = spec.deadline.is_some_and(|deadline| deadline.to_std() < patience);
            assert!(ends, "{name} may be begun by a node that is then taken out, and wait for ever");
        }
    }
}
