//! Why a run is where it is.

use std::fmt::Write as _;
use std::sync::atomic::Ordering;

use campanile_model::api::{EndedRun, Why, WhyView};
use campanile_model::{
    AttemptResult, Code, Concurrency, EXEC_QUEUE, Followed, Gate, HANDLER_QUEUE, Labels, Lack, NodeId, OTHER_THAN,
    Route, Run, RunFlow, RunId, RunState, Stage, TaskName, TaskSpec, Timestamp, WorkerOrder, as_if_since, limits,
    refused_by, suits, templates,
};
use campanile_raft::Asked;
use campanile_store::{Left, View, WorkerQuery};

use super::selectors::serves;
use super::{Answer, Consistency, Principal, Refusal, Service};

/// Of the live runs, so many are looked at for those that another one waits for, the oldest first. No index has them.
const LOOKED_AT: usize = 10_000;
/// Of those, so many are named.
const NAMED: usize = 3;
/// And so many are read together.
const TOGETHER: usize = 1000;
/// Why a task has not followed a run though it is there, and the run's outcome makes its keys.
const REFUSED: &str = "there was no room for one more run of it, or its `dedup` key was taken";

impl Service {
    /// What a run is waiting for.
    pub async fn why(&self, namespace: &str, run: RunId, consistency: Consistency) -> Answer<WhyView> {
        // Whether it is there, and of this namespace.
        self.get_run(namespace, run, consistency).await?;
        let now = self.clock.now();
        let reason = self.read(namespace, move |view| {
            let missing = || Refusal::new(Code::RunNotFound, format!("there is no run {run}"));
            let row = view.run(run)?.ok_or_else(missing)?;
            let (why, mut detail, until) = Self::reason(view, &row, now)?;
if let returns @ 1.. = row.returns() {
let times = if returns == 1 { "once".to_owned() } else { format!("{returns} times") };
let _ = write!(detail, "; it was returned to its queue {times}, because the worker that claimed it sent no first heartbeat within {}", limits::CONFIRM_WITHIN);
}
            let is_nodes = row.state == RunState::Running && row.work.is_none() && row.shards().is_none();
            Ok((WhyView { state: row.state, why, detail, until }, is_nodes.then_some(row.owner)))
        });
        let (mut why, delivers) = reason.await?;
        if self.disk_full.load(Ordering::Relaxed) && !why.state.is_finished() {
            let _ = write!(
                why.detail,
                "; the disk of node {} is nearly full, so it refuses new tasks and triggers",
                self.node
            );
        }
        let Some(node) = delivers else { return Ok(why) };
        let held_by = if node == self.node {
            Ok(self.deliveries.held_by(run).await)
        } else {
            self.replica.about_run(node, run, Asked::HeldBy).await.map(|told| told.held_by)
        };
        match held_by {
            Ok(None) => {}
            Ok(Some(held_by)) => {
                why.why = Why::ConcurrencyReached;
                why.detail = format!("it waits for a connection of node {node}: {held_by}");
            }
            Err(error) => {
                why.detail.push_str(&format!(", or has it wait for a connection: it does not say which ({error})"));
            }
        }
        Ok(why)
    }

    /// Adds to a refusal with `run_live` what the run is waiting for, if it is still in a state that is refused.
    pub async fn with_reason(
        &self,
        by: &Principal,
        namespace: &str,
        run: RunId,
        refused: Refusal,
        is_refused: fn(RunState) -> bool,
    ) -> Refusal {
        if refused.0.code != Code::RunLive || !by.may_read(namespace) {
            return refused;
        }
        match self.why(namespace, run, Consistency::Linearizable).await {
            Ok(why) => explained(refused, &why, is_refused),
            Err(_) => refused,
        }
    }

    fn reason(view: &View, run: &Run, now: Timestamp) -> Answer<(Why, String, Option<Timestamp>)> {
        Ok(match run.state {
            RunState::Running => match run.lease() {
                Some(lease) => (Why::Running, format!("worker {:?} has it", lease.worker), Some(lease.until)),
                None => match run.shards().zip(run.parts()) {
                    Some(((total, _), parts)) => {
                        let ended = parts.succeeded + parts.failed;
                        let detail =
                            format!("{ended} of its {total} parts have ended: tasks with campanile/part-of={}", run.id);
                        (Why::Running, detail, None)
                    }
                    None => (Why::Running, format!("node {} delivers it", run.owner), None),
                },
            },
            RunState::Retrying => {
                let error = last_error(run);
                let detail = format!("an attempt failed{error}; the next one is due later, or begins with retry-now");
                (Why::Retrying, detail, run.retry_at)
            }
            RunState::Pending if run.retry_at.is_some() && run.returns() > 0 => {
                (Why::Retrying, "it can be claimed again after a delay".into(), run.retry_at)
            }
            RunState::Pending if run.retry_at.is_some() => {
                let rate = run.flow.as_ref().and_then(|flow| flow.flow.rate.clone());
                let of = rate.map_or_else(String::new, |it| format!("{} of key {:?}", it.rate, it.key));
                (Why::RateReached, format!("attempts may begin at {of}"), run.retry_at)
            }
            RunState::Pending if run.is_slowed() => slowed(view, run)?,
            RunState::Pending if run.lacks() == Some(Lack::Turn) => {
                let first = view.first_with_both(run)?;
                let Some(next) = next_of(&first).filter(|next| next.lacks() != Some(Lack::Turn)) else {
                    return Ok((Why::InLine, "others with the same keys go first".into(), None));
                };
                // That waits for what they all lack.
                let (why, detail, _) = Self::reason(view, next, now)?;
                (why, format!("run {} has the same keys and goes first: {detail}", next.id), None)
            }
            RunState::Pending if run.is_in_line() => (Why::ConcurrencyReached, in_line(view, run)?, None),
            RunState::Pending => {
                let work = run.work.as_ref().filter(|work| matches!(work.stage, Stage::Waiting { .. }));
                let Some(work) = work else {
                    // A task whose runs wait for each other has a list of them.
                    let live = view.task(run.task)?.map(|task| task.live).unwrap_or_default();
                    let before = named(live.into_iter().filter(|other| *other < run.id));
                    return Ok((Why::EarlierRun, format!("an earlier run of its task is live{before}"), None));
                };
                let (namespace, name) = (&work.route.namespace, &work.route.queue);
                let Some(queue) = view.queue(namespace, name)? else {
                    return Ok((Why::InLine, format!("it waits in queue {name:?}"), None));
                };
                let full = queue.settings.concurrency.filter(|most| queue.leased >= u64::from(*most));
                let opens_at = queue.opens_in(now).map(|wait| now.saturating_add(wait));
                if queue.settings.paused {
                    (Why::QueuePaused, format!("queue {name:?} is paused"), None)
                } else if let Some(most) = full {
                    let is_same = |route: &Route| (&route.namespace, &route.queue) == (namespace, name);
                    let of_queue = |run: &Run| run.work.as_ref().is_some_and(|work| is_same(&work.route));
                    let by = some(view, queue.leased, |run| run.lease().is_some() && of_queue(run))?;
                    let detail =
                        format!("workers have {} runs of queue {name:?}{by}, and {most} are allowed", queue.leased);
                    (Why::ConcurrencyReached, detail, None)
                } else if let Some(rate) = queue.settings.rate.filter(|_| opens_at.is_some()) {
                    (Why::RateReached, format!("queue {name:?} gives out {rate}"), opens_at)
                } else if let Some(worker) = &work.route.worker {
                    (Why::InLine, format!("it is for worker {worker:?} alone"), None)
                } else if let Some(refused) = refusals(view, (namespace, name), &work.route.labels, now)? {
                    (Why::InLine, refused, None)
                } else if let Some(missing) = nobody(view, (namespace, name), &work.route.labels, now)? {
                    (Why::NoWorkers, missing, None)
                } else {
                    (Why::InLine, format!("{} runs wait in queue {name:?}, it among them", queue.waiting), None)
                }
            }
            _ => {
                let reason = run.not_begun().map_or_else(|| last_error(run), |reason| format!(": {reason}"));
                let (state, by) = (run.state.as_str(), named(run.replaced_by()));
                (Why::Finished, format!("it has ended ({state}){reason}{by}{}", not_followed(view, run)?), None)
            }
        })
    }
}

/// The run may have gone on since it was refused. What it waits for by now would then contradict the refusal.
fn explained(mut refused: Refusal, why: &WhyView, is_refused: fn(RunState) -> bool) -> Refusal {
    if is_refused(why.state) {
        refused.0.message = format!("{}: {}", refused.0.message, why.detail);
    }
    refused
}

/// What is known of why the last attempt failed, if it has.
fn last_error(run: &Run) -> String {
    match run.attempts.last() {
        Some(last) if !last.error.is_empty() => format!(": {}", last.error),
        Some(last) if last.result == AttemptResult::OutcomeUnknown => {
            ": the node or worker that made the last attempt was lost, and nobody knows how it ended".into()
        }
        _ => String::new(),
    }
}

/// Which tasks were to follow a run and have not, with the reasons that there still are; and whether nobody was called back.
fn not_followed(view: &View, run: &Run) -> Answer<String> {
    let followed = run.flow.as_deref().map(|flow| &flow.followed);
    let (Some(Followed::Done { runs, callback }), Some(task), Some(spec)) =
        (followed, view.task(run.task)?, view.spec(run.task, run.version)?)
    else {
        return Ok(String::new());
    };
    let next = match run.state {
        RunState::Succeeded => spec.on_success.as_ref(),
        RunState::Cancelled => None,
        _ => spec.on_failure.as_ref(),
    };
    let mut wanted: Vec<&String> = next.into_iter().chain(&spec.on_end).collect();
    wanted.dedup();
    let mut told = String::new();
    if spec.callback.is_some() && callback.is_none() {
        told.push_str("; nobody was called back: the namespace had no room for one more task");
    }
    if runs.len() >= wanted.len() {
        return Ok(told);
    }
    let mut followers: Vec<Run> = runs.iter().filter_map(|run| view.run(*run).transpose()).collect::<Result<_, _>>()?;
    // Of a run that is gone by now, nobody knows whose it was.
    let knows_all = followers.len() == runs.len();
    let output = view.left(run.id, Left::Output)?;
    let payload = view.original_payload(run, &spec)?;
    let outcome = EndedRun { payload, ..EndedRun::new(run, task.display_name(), output) }.to_json(view.level());
    for name in wanted {
        let name = TaskName { namespace: task.namespace.clone(), name: name.clone() };
        let next = view.find_task(&name)?;
        let is_its = |run: &Run| next.as_ref().is_some_and(|next| next.id == run.task);
        if let Some(place) = followers.iter().position(is_its) {
            followers.swap_remove(place);
            continue;
        }
        let spec = match next {
            Some(next) => view.spec(next.id, next.version)?,
            None => None,
        };
        let refused = match spec {
            Some(spec) => {
                let refused = templates::keys(&spec, &name, Some(&outcome), view.level()).err();
                refused.map(|it| it.message).or_else(|| knows_all.then(|| REFUSED.to_owned()))
            }
            None => Some("there is no such task".to_owned()),
        };
        if let Some(why) = refused {
            told.push_str(&format!("; task {:?} did not follow: {why}", name.name));
        }
    }
    Ok(told)
}

/// Who goes before a run that waits for others of its key.
fn in_line(view: &View, run: &Run) -> Answer<String> {
    let flow = run.flow.as_deref();
    let Some((flow, of)) = flow.and_then(|flow| Some((flow, flow.flow.concurrency.as_ref()?))) else {
        return Ok(String::new());
    };
    let line = view.line(&flow.namespace, &of.key)?;
    let is_under_way = |other: &Run| {
        let Some(other) = other.flow.as_deref().filter(|other| other.namespace == flow.namespace) else { return false };
        let is_of_key = other.flow.concurrency.as_ref().is_some_and(|own| own.key == of.key);
        is_of_key && matches!(other.gate, Gate::Through | Gate::Slowed { .. })
    };
    let (by, limit) = (some(view, line.under_way, is_under_way)?, limit_of(view, run, of)?);
    let has_room = line.under_way < u64::from(limit);
    let behind = if has_room { held_up_by(view, run, (&flow.namespace, &of.key), line.under_way)? } else { None };
    let behind =
        behind.map_or_else(String::new, |next| format!(", behind those whose tasks allow fewer{}", named([next])));
    Ok(format!(
        "{} runs of key {:?} are under way{by}, and {} are allowed; {} wait, this one among them{behind}",
        line.under_way, of.key, limit, line.waiting
    ))
}

/// The run whose turn it is, if there is room for this one and not for that.
fn held_up_by(view: &View, run: &Run, (namespace, key): (&str, &str), under_way: u64) -> Answer<Option<RunId>> {
    let first = view.first_in_line(namespace, key)?;
    let Some(next) = next_of(&first).filter(|next| next.id != run.id) else { return Ok(None) };
    let Some(own) = next.flow.as_deref().and_then(|flow| flow.flow.concurrency.as_ref()) else { return Ok(None) };
    Ok((u64::from(limit_of(view, next, own)?) <= under_way).then_some(next.id))
}

/// Whose turn it is of the first of each priority.
fn next_of(first: &[Run]) -> Option<&Run> {
    first.iter().reduce(|next, other| if goes_before(other, next) { other } else { next })
}

/// Whether a run in line has its turn before another one there.
fn goes_before(run: &Run, other: &Run) -> bool {
    let turn = |run: &Run| match run.flow.as_deref() {
        Some(RunFlow { flow, gate: Gate::InLine { since } | Gate::Both { since, .. }, .. }) => {
            Some((flow.priority, *since))
        }
        _ => None,
    };
    let (Some((priority, since)), Some((of_other, other_since))) = (turn(run), turn(other)) else { return false };
    if priority == of_other {
        return run.id < other.id;
    }
    as_if_since(priority, since) < as_if_since(of_other, other_since)
}

/// Names the nodes that cannot do a run, if there are any, and says what the others are waited for.
fn refusals(view: &View, queue: (&str, &str), wanted: &Labels, now: Timestamp) -> Answer<Option<String>> {
    let nodes: Vec<String> = refused_by(wanted).iter().map(NodeId::to_string).collect();
    if nodes.is_empty() {
        return Ok(None);
    }
    let of_them = if nodes.len() == 1 { "node" } else { "nodes" };
    let others = match nobody(view, queue, wanted, now)? {
        Some(missing) => format!("of the others {missing}"),
        None => "the others have had no room for it yet".into(),
    };
    Ok(Some(format!("{of_them} {} cannot run it, and {others}", nodes.join(", "))))
}

/// Who waits for a time under the same rate, and when the next one comes. Whose it is shows only then.
fn slowed(view: &View, run: &Run) -> Answer<(Why, String, Option<Timestamp>)> {
    let flow = run.flow.as_deref();
    let Some((flow, of)) = flow.and_then(|flow| Some((flow, flow.flow.rate.as_ref()?))) else {
        return Ok((Why::RateReached, String::new(), None));
    };
    let rate = by_now(view, run, of.rate, |spec| spec.rate_limit.map(|it| (it.key, it.rate)))?;
    let line = view.paced_line(&flow.namespace, &of.key)?;
    let (next, key) = (line.bell.as_ref().map(|bell| bell.at), &of.key);
    let (others, until) = match line.waiting {
        0 | 1 => (String::new(), next),
        waiting => {
            let next = next.map_or_else(String::new, |at| format!("; the next begins at {at}"));
            (format!("; {waiting} wait, this one among them{next}"), None)
        }
    };
    Ok((Why::RateReached, format!("attempts may begin at {rate} of key {key:?}{others}"), until))
}

fn limit_of(view: &View, run: &Run, own: &Concurrency) -> Answer<u32> {
    by_now(view, run, own.limit, |spec| spec.concurrency.map(|it| (it.key, it.limit)))
}

/// A limit as the run's task says it by now, unless that speaks of other keys.
fn by_now<T>(view: &View, run: &Run, own: T, said: fn(TaskSpec) -> Option<(String, T)>) -> Answer<T> {
    let Some((task, fired_under)) = view.updated_task_of(run)? else { return Ok(own) };
    let of = |version| -> Answer<Option<(String, T)>> { Ok(view.spec(task.id, version)?.and_then(said)) };
    let before = of(fired_under)?;
    let now = of(task.version)?.filter(|(key, _)| before.is_some_and(|(before, _)| before == *key));
    Ok(now.map_or(own, |(_, limit)| limit))
}

/// Names some of the live runs that are so, of which there are no more than `most`.
fn some(view: &View, most: u64, is_so: impl Fn(&Run) -> bool) -> Answer<String> {
    let (mut found, mut after, mut looked_at) = (Vec::new(), None, 0);
    while looked_at < LOOKED_AT {
        let live = view.live_runs(after, TOGETHER)?;
        found.extend(live.iter().filter(|run| is_so(run)).map(|run| run.id));
        if live.len() < TOGETHER || found.len() as u64 >= most.min(NAMED as u64) {
            return Ok(named(found));
        }
        after = live.last().map(|run| run.id);
        looked_at += live.len();
    }
    Ok(if found.is_empty() { format!(" (not among the {LOOKED_AT} oldest live runs)") } else { named(found) })
}

/// Names some of these runs, in brackets.
fn named(runs: impl IntoIterator<Item = RunId>) -> String {
    let named: Vec<String> = runs.into_iter().take(NAMED).map(|run| run.to_string()).collect();
    if named.is_empty() { String::new() } else { format!(" ({})", named.join(", ")) }
}

/// Why no worker of the queue with these labels takes a run. Nothing, if one may.
fn nobody(view: &View, (namespace, queue): (&str, &str), labels: &Labels, now: Timestamp) -> Answer<Option<String>> {
    let mut query = WorkerQuery { namespace: namespace.to_owned(), after: None, max: limits::PAGE_ITEMS };
    let mut resting = Vec::new();
    loop {
        let page = view.list_workers(&query)?;
        for (name, row) in page.items {
            if !serves(queue, (&name, &row), now) || !suits(labels, &row.about.labels) {
                continue;
            }
            if row.order == WorkerOrder::Work {
                return Ok(None);
            }
            resting.push(name);
        }
        query.after = page.next;
        if query.after.is_none() {
            break;
        }
    }
    if !resting.is_empty() {
        let others = if resting.len() > NAMED { " and others" } else { "" };
        resting.truncate(NAMED);
        return Ok(Some(format!("those that could do it are paused or drained: {}{others}", resting.join(", "))));
    }
    let labels = labels.iter().filter(|(key, _)| *key != OTHER_THAN);
    let labels: Vec<_> = labels.map(|(key, value)| format!("{key}={value}")).collect();
    let with = if labels.is_empty() { String::new() } else { format!(" with {}", labels.join(", ")) };
    Ok(Some(match queue.strip_prefix(HANDLER_QUEUE) {
        Some(handler) => format!("no node{with} has a handler {handler:?}, or it is busy"),
        None if queue == EXEC_QUEUE => format!("no node{with} runs commands (exec_allow), or it is busy"),
        None => format!("no worker{with} that takes runs of this queue has been heard lately"),
    }))
}

#[cfg(test)]
mod tests {
    use std::iter;

    use campanile_model::{
        AboutWorker, AttemptAction, AttemptLine, Command, HttpTarget, Outcome, Quota, Reply, TriggerTask, WorkerName,
        node_labels, node_worker,
    };
    use campanile_raft::Lane;

    use super::*;
    use crate::testing::{OneNode, for_workers, named as named_task, webhook};

    #[test]
    fn a_refusal_is_not_explained_by_what_has_come_since() {
        let told = |state| {
            let why = WhyView { state, why: Why::Running, detail: "node 2 delivers it".into(), until: None };
            let refused = Refusal::new(Code::RunLive, "run r1 has not finished");
            explained(refused, &why, |state| !state.is_finished()).0.message
        };
        assert_eq!(told(RunState::Running), "run r1 has not finished: node 2 delivers it");
        assert_eq!(told(RunState::Succeeded), "run r1 has not finished");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn that_there_was_no_room_for_a_call_back_is_told() {
        let node = OneNode::start().await;
        let callback = Some(HttpTarget::new("http://127.0.0.1:9/"));
        node.put("a", TaskSpec { callback, ..webhook(Vec::new()) }).await;
        for (tasks, is_told) in [(Some(1), true), (None, false)] {
            let quota = Quota { tasks, ..Quota::default() };
            node.write(Command::SetQuota { namespace: "default".into(), quota }).await;
            let run = node.trigger("a").await;
            node.end(run, Outcome::Succeeded).await;
            let expected = node.run(run).token;
            let lines = vec![AttemptLine { run, expected, action: AttemptAction::Follow }];
            assert_eq!(node.write(Command::Attempts { lines }).await, Reply::Lines { done: 1 });
            let view = node.replica.store().view();
            assert_eq!(not_followed(&view, &node.run(run)).unwrap().contains("called back"), is_told);
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn that_there_was_no_room_for_what_follows_is_told() {
        let node = OneNode::start().await;
        node.put("next", webhook(Vec::new())).await;
        node.put("always", webhook(Vec::new())).await;
        let [on_success, on_end] = ["next", "always"].map(|name| Some(name.to_owned()));
        node.put("a", TaskSpec { on_success, on_end, ..webhook(Vec::new()) }).await;
        let told = format!("; task \"always\" did not follow: {REFUSED}");
        for (live_runs, told) in [(Some(1), told.as_str()), (None, "")] {
            let quota = Quota { live_runs, ..Quota::default() };
            node.write(Command::SetQuota { namespace: "default".into(), quota }).await;
            let run = node.trigger("a").await;
            node.end(run, Outcome::Succeeded).await;
            let expected = node.run(run).token;
            let lines = vec![AttemptLine { run, expected, action: AttemptAction::Follow }];
            assert_eq!(node.write(Command::Attempts { lines }).await, Reply::Lines { done: 1 });
            let view = node.replica.store().view();
            assert_eq!(not_followed(&view, &node.run(run)).unwrap(), told);
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_that_does_nothing_more_is_no_worker_of_a_queue() {
        let node = OneNode::start().await;
        let says = async |name: String| {
            let worker = WorkerName { namespace: "default".into(), name };
            node.write(Command::HearWorkers { workers: vec![(worker, AboutWorker::default())] }).await;
            let view = node.replica.store().view();
            nobody(&view, ("default", "mail"), &Labels::new(), view.time()).unwrap()
        };
        assert!(says(node_worker(NodeId(2))).await.is_some_and(|why| why.contains("no worker")));
        assert_eq!(says("w".into()).await, None, "earlier builds did not say what it serves");
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn nobody_waits_for_nodes_that_run_no_commands() {
        let node = OneNode::start().await;
        let wanted = Labels::from([(OTHER_THAN.to_owned(), "1".to_owned())]);
        let told = || {
            let view = node.replica.store().view();
            refusals(&view, ("default", EXEC_QUEUE), &wanted, view.time()).unwrap().unwrap()
        };
        let nobody = "node 1 cannot run it, and of the others no node runs commands (exec_allow), or it is busy";
        assert_eq!(told(), nobody);
        for (number, expected) in [(1, nobody), (2, "node 1 cannot run it, and the others have had no room for it yet")]
        {
            let worker = WorkerName { namespace: "default".into(), name: node_worker(NodeId(number)) };
            let labels = node_labels(NodeId(number));
            let about = AboutWorker { queues: vec![EXEC_QUEUE.into()], labels, ..AboutWorker::default() };
            node.write(Command::HearWorkers { workers: vec![(worker, about)] }).await;
            assert_eq!(told(), expected);
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn who_could_do_a_run_is_found_behind_a_thousand_others() {
        let node = OneNode::start().await;
        let wanted = Labels::from([("gpu".to_owned(), "yes".to_owned())]);
        let is_there = async |count: usize, labels: &Labels| {
            let about = AboutWorker { queues: vec!["mail".into()], labels: labels.clone(), ..AboutWorker::default() };
            let worker = |number: usize| WorkerName { namespace: "default".into(), name: format!("w{count}-{number}") };
            let workers = (0..count).map(|number| (worker(number), about.clone())).collect();
            node.write(Command::HearWorkers { workers }).await;
            let view = node.replica.store().view();
            nobody(&view, ("default", "mail"), &wanted, view.time()).unwrap()
        };
        let why = is_there(limits::PAGE_ITEMS + 50, &Labels::new()).await;
        assert!(why.is_some_and(|why| why.contains("no worker with gpu=yes")));
        assert_eq!(is_there(2, &wanted).await, None);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn who_holds_a_run_up_is_found_behind_thousands_of_others() {
        let node = OneNode::start().await;
        node.put("work", for_workers()).await;
        let trigger = || Command::TriggerTask(TriggerTask { task: named_task("work"), idempotency: None });
        for _ in 0..5 {
            node.replica.propose(Lane::Api, iter::repeat_with(trigger).take(500).collect()).await.unwrap();
        }
        let last = node.trigger("work").await;
        let view = node.replica.store().view();
        assert_eq!(some(&view, 1, |run| run.id == last).unwrap(), format!(" ({last})"));
        assert_eq!(some(&view, 1, |_| false).unwrap(), "");
        node.stop().await;
    }
}
