//! What failed for good, and what is started again.

use campanile_model::api::{DeadAnswer, DeadRequest, DeadRun, RunView, Triggered};
use campanile_model::{
    Carried, Code, Command, HTTP_QUEUE, Idempotency, Json, Level, Reply, RetryRun, Run, RunId, StartRun, Started,
    TaskName, limits, templates,
};
use campanile_store::{DeadQuery, Left, Page, View};

use super::runs::find_run;
use super::tasks::{Listed, check_payload, triggered, unexpected};
use super::workers::check_count;
use super::{Answer, Consistency, Principal, Refusal, Service, check_namespace, find};

/// Payloads that come into the log together: each run gets its own copy of the one that they are given.
const TOGETHER: usize = 4 << 20;
/// Pages of dead letters that one request goes through.
const PAGES: usize = 1000;

impl Service {
    /// Starts a finished run again, as a new one.
    pub async fn retry_run(&self, by: &Principal, retry: RetryRun) -> Answer<Triggered> {
        check_payload(retry.payload.as_ref())?;
        let (namespace, run) = (retry.namespace.clone(), retry.run);
        match self.write(by, self.again(retry)).await {
            Ok(reply) => triggered(reply, "a retry"),
            Err(refused) => Err(self.with_reason(by, &namespace, run, refused, |state| !state.is_finished()).await),
        }
    }

    fn again(&self, retry: RetryRun) -> Command {
        if retry.payload.is_none() || self.replica.levels().current() < Level::FLOW {
            return Command::RetryRun(Box::new(retry));
        }
        // Another payload may make other keys.
        let RetryRun { namespace, run, payload, idempotency } = retry;
        let (what, carried) = (Started::Again(run), Carried::default());
        Command::StartRun(Box::new(StartRun { namespace, what, payload, carried, idempotency }))
    }

    /// The same of a dead letter. Another request may replay or purge it meanwhile: then nothing is started.
    fn replayed(&self, retry: RetryRun) -> Command {
        if self.replica.levels().current() < Level::ACCOUNTS {
            return self.again(retry);
        }
        let RetryRun { namespace, run, payload, idempotency } = retry;
        let (what, carried) = (Started::Letter(run), Carried::default());
        Command::StartRun(Box::new(StartRun { namespace, what, payload, carried, idempotency }))
    }

    /// Runs of a queue that failed for good, the oldest first.
    pub async fn list_dead(
        &self,
        (namespace, queue): (String, String),
        task: Option<String>,
        page: (usize, Option<Vec<u8>>),
        consistency: Consistency,
    ) -> Answer<Listed<RunView>> {
        self.barrier(consistency).await?;
        self.read(&namespace.clone(), move |view| dead_letters(view, namespace, queue, task, page)).await
    }

    /// Starts dead letters again, or forgets them: those that are named, or at most so many, the oldest first. What is started
    /// with a key is started once, however often it is asked for.
    pub async fn settle_dead(
        &self,
        by: &Principal,
        (namespace, queue): (String, String),
        (request, idempotency): (DeadRequest, Option<Idempotency>),
        replay: bool,
    ) -> Answer<DeadAnswer> {
        if !(1..=limits::PAGE_ITEMS as u32).contains(&request.max) {
            let message = format!("{} is not between 1 and {}", request.max, limits::PAGE_ITEMS);
            return Err(Refusal::field(Code::LimitExceeded, "max", message));
        }
        let count = request.runs.as_ref().map_or(0, Vec::len);
        check_count("runs", count, limits::PAGE_ITEMS)?;
        check_payload(request.payload.as_ref())?;
        if request.payload.is_some() && !replay {
            return Err(Refusal::field(Code::InvalidField, "payload", "only what is started again gets one"));
        }
        if request.task.is_some() && request.runs.is_some() {
            return Err(Refusal::field(Code::InvalidField, "runs", "either these runs, or those of a task"));
        }
        if idempotency.is_some() && request.runs.is_none() {
            let message = "only with `runs`: a request that does not name them takes others the next time";
            return Err(Refusal::field(Code::InvalidField, "Idempotency-Key", message));
        }
        let most = request.payload.as_ref().map_or(usize::MAX, |payload| TOGETHER / payload.len().max(1));
        if count > most {
            let message = format!("at most {most} runs can be started with this payload at one time");
            return Err(Refusal::field(Code::LimitExceeded, "runs", message));
        }
        let of = (namespace.clone(), queue);
        if let Some(named) = request.runs.clone() {
            self.barrier(Consistency::Linearizable).await?;
            let payload = request.payload.clone();
            let runs = self.read(&namespace, move |view| {
                let runs = named_letters(view, of, named)?;
                if replay { told_again(view, runs, payload.as_ref()) } else { Ok(runs) }
            });
            let runs = self.settle_page(by, namespace.clone(), runs.await?, (request, idempotency), replay).await?;
            return Ok(DeadAnswer { runs, more: false });
        }
        // Refused letters stay the oldest, so the request goes on past them: otherwise a repeated request would meet only
        // those.
        let (most, mut after) = (most.min(request.max as usize), None);
        let (mut answer, mut settled, mut refused) = (DeadAnswer { runs: Vec::new(), more: false }, 0, 0);
        for _ in 0..PAGES {
            let page = (most - settled, after.take());
            let (found, next) =
                self.list_dead(of.clone(), request.task.clone(), page, Consistency::Linearizable).await?;
            let runs = found.into_iter().map(|run| DeadRun { run: run.id, replayed_as: None, code: None }).collect();
            let runs = match self.settle_page(by, namespace.clone(), runs, (request.clone(), None), replay).await {
                // The earlier pages were settled, and the caller has to know.
                Err(_) if settled > 0 => return Ok(DeadAnswer { more: true, ..answer }),
                runs => runs?,
            };
            for run in runs {
                let count = if run.code.is_none() { &mut settled } else { &mut refused };
                *count += 1;
                if *count <= most {
                    answer.runs.push(run);
                }
            }
            after = next;
            if after.is_none() || settled == most || refused >= limits::SCAN_ROWS {
                break;
            }
        }
        if after.is_some() {
            // The rest may all be letters of deleted tasks, which are not listed.
            let rest = self.list_dead(of, request.task, (1, after), Consistency::Stale).await;
            answer.more = rest.map_or(true, |(found, next)| !found.is_empty() || next.is_some());
        }
        Ok(answer)
    }

    /// Replays or purges some dead letters, and notes in each what became of it.
    async fn settle_page(
        &self,
        by: &Principal,
        namespace: String,
        mut letters: Vec<DeadRun>,
        (request, idempotency): (DeadRequest, Option<Idempotency>),
        replay: bool,
    ) -> Answer<Vec<DeadRun>> {
        if request.dry_run && replay {
            return self.read(&namespace, move |view| foretold(view, letters, request.payload.as_ref())).await;
        }
        let runs: Vec<RunId> = letters.iter().filter(|run| is_left(run)).map(|run| run.run).collect();
        if runs.is_empty() || request.dry_run {
            return Ok(letters);
        }
        if !replay {
            self.write(by, Command::ForgetDead { namespace, runs }).await?;
            return Ok(letters);
        }
        let retry = |run: RunId| {
            // No header has a line's end in it, so that no other request has such a key.
            let of_run = |Idempotency { key, fingerprint }: &Idempotency| Idempotency {
                key: format!("{key}\n{run}"),
                fingerprint: *fingerprint,
            };
            let (namespace, payload) = (namespace.clone(), request.payload.clone());
            RetryRun { namespace, run, payload, idempotency: idempotency.as_ref().map(of_run) }
        };
        let commands = runs.into_iter().map(|run| self.replayed(retry(run))).collect();
        let replies = match self.write_all(by, commands).await {
            // Of several each is refused by itself. Of one alone it is the request, if its payload makes no keys.
            Err(Refusal(rejection)) if rejection.code == Code::InvalidField => vec![Reply::Rejected(rejection)],
            replies => replies?,
        };
        for (run, reply) in letters.iter_mut().filter(|run| is_left(run)).zip(replies) {
            match reply {
                Reply::Run(reply) => run.replayed_as = Some(reply.run),
                Reply::Deduplicated(_) => run.code = Some(Code::Deduplicated.as_str().to_owned()),
                Reply::Rejected(rejection) => run.code = Some(rejection.code.as_str().to_owned()),
                other => return Err(unexpected(&other, "a retry")),
            }
        }
        if letters.iter().any(is_taken) {
            // Another request was quicker. Who asks later than that is told the same.
            self.barrier(Consistency::Linearizable).await?;
            return self.read(&namespace, move |view| told_again(view, letters, request.payload.as_ref())).await;
        }
        Ok(letters)
    }
}

fn dead_letters(
    view: &View,
    namespace: String,
    queue: String,
    task: Option<String>,
    (max, after): (usize, Option<Vec<u8>>),
) -> Answer<Listed<RunView>> {
    check_letters(view, &namespace, &queue)?;
    let task = task.map(|name| find(view, &TaskName { namespace: namespace.clone(), name })).transpose()?;
    let page = view.dead_letters(&DeadQuery { namespace, queue, task: task.map(|task| task.id), after, max })?;
    shown(view, page)
}

/// Runs of whatever tasks, with the names of these.
pub fn shown(view: &View, page: Page<Run>) -> Answer<Listed<RunView>> {
    let tasks: Vec<_> = page.items.iter().map(|run| run.task).collect();
    let names = view.tasks(&tasks)?.into_iter().map(|task| task.map(|task| task.display_name()));
    Ok((page.items.into_iter().zip(names).map(|(run, name)| RunView::new(run, name)).collect(), page.next))
}

/// Whether there is something to do with a dead letter, as far as is known.
fn is_left(run: &DeadRun) -> bool {
    run.code.is_none() && run.replayed_as.is_none()
}

/// Whether it is no dead letter any more, and not known yet what came in its place.
fn is_taken(run: &DeadRun) -> bool {
    run.replayed_as.is_none() && run.code.as_deref() == Some(Code::NoDeadLetter.as_str())
}

/// These runs, the oldest first, and what became of those that are no dead letters of the queue.
fn named_letters(view: &View, (namespace, queue): (String, String), mut runs: Vec<RunId>) -> Answer<Vec<DeadRun>> {
    check_letters(view, &namespace, &queue)?;
    runs.sort_unstable();
    runs.dedup();
    let mut told = Vec::with_capacity(runs.len());
    for run in runs {
        if view.is_dead_letter(&namespace, &queue, run)? {
            told.push(DeadRun { run, replayed_as: None, code: None });
            continue;
        }
        let (code, replayed_as) = match find_run(view, &namespace, run) {
            Ok((run, _)) if !run.state.is_finished() => (Code::RunLive, None),
            Ok(_) => (Code::NoDeadLetter, view.successor(run)?),
            Err(Refusal(rejection)) if rejection.code == Code::RunNotFound => (Code::RunNotFound, None),
            Err(refusal) => return Err(refusal),
        };
        told.push(DeadRun { run, replayed_as, code: Some(code.as_str().to_owned()) });
    }
    Ok(told)
}

/// Who wants a run again that was started again already may not have heard the answer: it is the same, unless another payload is given.
fn told_again(view: &View, mut runs: Vec<DeadRun>, payload: Option<&Json>) -> Answer<Vec<DeadRun>> {
    for told in &mut runs {
        if is_taken(told) {
            told.replayed_as = view.successor(told.run)?;
        }
        let Some(again) = told.replayed_as else { continue };
        if payload.is_none() || view.left(again, Left::Payload)?.as_ref() == payload {
            told.code = None;
        }
    }
    Ok(runs)
}

/// What a replay that is only shown would be refused for: payloads of which the tasks, as they are by now, make no keys.
fn foretold(view: &View, mut runs: Vec<DeadRun>, payload: Option<&Json>) -> Answer<Vec<DeadRun>> {
    for told in runs.iter_mut().filter(|told| is_left(told)) {
        let Some(run) = view.run(told.run)? else { continue };
        let Some(task) = view.task(run.task)? else { continue };
        let Some(spec) = view.spec(task.id, task.version)? else { continue };
        let own = if payload.is_none() && run.own_payload { view.left(run.id, Left::Payload)? } else { None };
        let name = TaskName { name: task.display_name(), namespace: task.namespace };
        let keys = templates::keys(&spec, &name, payload.or(own.as_ref()), view.level());
        told.code = keys.err().map(|refused| refused.code.as_str().to_owned());
    }
    Ok(runs)
}

/// Webhooks wait in no queue, and may be dead letters all the same.
fn check_letters(view: &View, namespace: &str, queue: &str) -> Answer<()> {
    if queue == HTTP_QUEUE { check_namespace(view, namespace) } else { check_queue(view, namespace, queue) }
}

pub fn check_queue(view: &View, namespace: &str, queue: &str) -> Answer<()> {
    check_namespace(view, namespace)?;
    if view.queue(namespace, queue)?.is_none() {
        return Err(Refusal::new(Code::QueueNotFound, format!("there is no queue {queue:?}")));
    }
    Ok(())
}
