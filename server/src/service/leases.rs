//! Beats and completions: what workers say of the runs that they have.

use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use campanile_model::api::{
    BeatRequest, BeatRun, Beaten, BeatenRun, CompleteRun, Completed, CompletedRun, Holding, RetryAsked, WorkResult,
};
use campanile_model::{
    Beat, BeatLine, Beating, Code, Command, Complete, CompleteLine, Completing, Completion, Json, Level, Millis, Ratio,
    Reply, Run, RunId, RunState, Token, WorkerName, limits, read_node_worker,
};
use campanile_seam::planted;
use campanile_store::View;
use lru::LruCache;

use super::tasks::unexpected;
use super::workers::{check_count, check_worker};
use super::{Answer, Consistency, Principal, Refusal, Service, check_namespace};
use crate::access::check_runs;

/// The longest time that a worker may ask for until the next attempt: that of a task's own policy.
const LONGEST_RETRY: Millis = Millis::from_days(7);
/// What a worker says of its progress is written if it has come so far since, in thousandths: a run costs no more than a
/// hundred entries for that, however often it beats.
const PROGRESS_STEP: u32 = 10;
/// Leases remembered, so that not every beat is written.
const LEASES: usize = 100_000;
/// When the leases of workers that beat here were last renewed.
pub struct Renewals(Mutex<LruCache<RunId, Renewal>>);

impl Default for Renewals {
    fn default() -> Self {
        // It grows as it is filled.
        Self(Mutex::new(LruCache::unbounded()))
    }
}

#[derive(Clone, Copy)]
struct Renewal {
    token: Token,
    /// Before it was asked for.
    at: Instant,
    lasts: Millis,
}

impl Renewals {
    /// How long a lease lasts that was renewed not long ago.
    fn lasts(&self, run: &BeatRun, now: Instant) -> Option<Millis> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let renewal = known.get(&run.run).filter(|renewal| renewal.token == run.token)?;
        let passed = Millis::from(now.saturating_duration_since(renewal.at));
        (passed.0 < renewal.lasts.0 / 3).then(|| Millis(renewal.lasts.0 - passed.0))
    }

    fn renewed(&self, run: &BeatRun, at: Instant, lasts: Millis) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.put(run.run, Renewal { token: run.token, at, lasts });
        if known.len() > LEASES {
            known.pop_lru();
        }
    }
}

impl Service {
    /// Renews a worker's leases, and tells it which of its runs it has no longer.
    pub async fn beat(&self, by: &Principal, namespace: String, request: BeatRequest) -> Answer<Beaten> {
        // Nodes beat for what they do themselves.
        if !by.is_cluster() || read_node_worker(&request.worker).is_none() {
            check_worker(&request.worker)?;
        }
        check_count("runs", request.runs.len(), limits::BEAT_RUNS)?;
        let (at, mut request) = (self.clock.instant(), request);
        let (mut answers, mut wrong) = (Vec::with_capacity(request.runs.len()), Vec::new());
        for (place, run) in request.runs.iter_mut().enumerate() {
            if let Some(refusal) = self.forbidden(by, &namespace, run.run)? {
                answers.push(Some(BeatenRun::refused(run.run, refusal.0.code, refusal.detail())));
                continue;
            }
            // What is too large does not cost the worker its run, nor others.
            if run.progress.take_if(|progress| *progress > Ratio::ONE).is_some() {
                let refusal = Refusal::field(Code::LimitExceeded, "progress", "it is more than 1");
                wrong.push((place, refusal));
            }
            if let Err(refusal) = check_left("checkpoint", run.checkpoint.as_ref()) {
                run.checkpoint = None;
                wrong.push((place, refusal));
            }
            answers.push(self.still_leased((&namespace, &request.worker), run, at)?);
        }
        let mut open: Vec<usize> = (0..answers.len()).filter(|place| answers[*place].is_none()).collect();
        let said_of = |place: &usize| {
            let BeatRun { run, token, .. } = &request.runs[*place];
            self.known((&namespace, &request.worker), *run, *token)
        };
        // Where no run is named, none is there to say that the namespace is not.
        let is_nowhere = request.runs.is_empty() && check_namespace(&self.view(), &namespace).is_err();
        // Of what is not the worker's nothing is written: anybody can name thousands of runs.
        if is_nowhere
            || open.iter().map(said_of).collect::<Answer<Vec<_>>>()?.iter().any(|known| *known != Known::Perhaps)
        {
            // This node may have yet to hear of it.
            self.barrier(Consistency::Linearizable).await?;
            check_namespace(&self.view(), &namespace)?;
            for place in &open {
                let beating = match said_of(place)? {
                    Known::Strange => Beating::Lost,
                    Known::Ended(state) => Beating::Ended(state),
                    Known::Perhaps => continue,
                };
                answers[*place] = Some(beaten(request.runs[*place].run, beating));
            }
            open.retain(|place| answers[*place].is_none());
        }
        if !open.is_empty() {
            let line = |place: &usize| {
                let BeatRun { run, token, progress, checkpoint } = request.runs[*place].clone();
                let progress = progress.map(|progress| progress.0 as u16);
                BeatLine { run, token, progress, checkpoint }
            };
            let worker = WorkerName { namespace, name: request.worker };
            let beat = Beat { worker, lines: open.iter().map(line).collect() };
            let lines = match self.report(by, Command::Beat(Box::new(beat))).await? {
                Reply::Beaten { lines } => lines,
                other => return Err(unexpected(&other, "a beat")),
            };
            for (place, beating) in open.into_iter().zip(lines) {
                let run = &request.runs[place];
                if let Beating::Leased(lasts) = beating {
                    self.renewals.renewed(run, at, lasts);
                }
                answers[place] = Some(beaten(run.run, beating));
            }
        }
        for (place, refusal) in wrong {
            let answer = answers[place].take();
            answers[place] = answer.map(|told| told.but(refusal.0.code, format!("not taken: {}", refusal.detail())));
        }
        Ok(Beaten { runs: answers.into_iter().flatten().collect() })
    }

    /// Why a caller has nothing to say of a run, if it is so.
    fn forbidden(&self, by: &Principal, namespace: &str, run: RunId) -> Answer<Option<Refusal>> {
        match check_runs(&self.view(), by.rights(), namespace, std::iter::once(run)) {
            Ok(()) => Ok(None),
            Err(rejection) if rejection.code == Code::Forbidden => Ok(Some(Refusal(rejection))),
            Err(rejection) => Err(Refusal(rejection)),
        }
    }

    /// The answer to a beat that need not be written: the lease has been renewed not long ago, and has not ended since.
    fn still_leased(
        &self,
        (namespace, worker): (&str, &str),
        run: &BeatRun,
        now: Instant,
    ) -> Answer<Option<BeatenRun>> {
        let Some(lasts) = self.renewals.lasts(run, now).filter(|_| run.checkpoint.is_none()) else { return Ok(None) };
        let is_to_stop = |row: &Run| row.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some());
        // What others have is the log's to tell: anyone who knows a token may only have guessed it.
        let is_own = |row: &Run| row.lease().is_some_and(|lease| lease.worker == worker);
        let row = self.view().run(run.run)?.filter(|row| row.token == run.token && is_own(row));
        let is_of = |row: &Run| row.work.as_ref().is_some_and(|work| work.route.namespace == namespace);
        let row = row.filter(|row| is_of(row) && !is_to_stop(row) && !has_moved(run, row));
        Ok(row.map(|_| beaten(run.run, Beating::Leased(lasts))))
    }

    /// What this node knows of an attempt that a worker speaks of.
    fn known(&self, (namespace, worker): (&str, &str), run: RunId, token: Token) -> Answer<Known> {
        let is_of = |row: &Run| row.work.as_ref().is_some_and(|work| work.route.namespace == namespace);
        let Some(row) = self.view().run(run)?.filter(is_of) else { return Ok(Known::Strange) };
        let is_given = row.token == token || row.attempts.iter().any(|attempt| attempt.token == token);
        let is_for_nodes = row.work.as_ref().is_some_and(|work| work.route.queue.starts_with('@'));
        Ok(match row.state {
            _ if !is_given && !planted!(StaleWorkerHeard) => Known::Strange,
            _ if !is_for_nodes && is_anothers(&row, token, worker) => Known::Strange,
            state if state.is_finished() && row.token == token && !is_for_nodes => Known::Ended(state),
            _ => Known::Perhaps,
        })
    }

    /// Takes in how runs ended. Each is answered for itself, and those that could not be read have their answer.
    pub async fn complete(
        &self,
        by: &Principal,
        namespace: String,
        worker: String,
        runs: Vec<Result<CompleteRun, CompletedRun>>,
    ) -> Answer<Completed> {
        check_worker(&worker)?;
        check_count("runs", runs.len(), limits::CLAIM_RUNS as usize)?;
        let mut answers: Vec<Option<CompletedRun>> = Vec::with_capacity(runs.len());
        let (mut lines, level) = (Vec::new(), self.view().level());
        for run in runs {
            let run = match run {
                Ok(run) => run,
                Err(answer) => {
                    answers.push(Some(answer));
                    continue;
                }
            };
            let refusal = self.forbidden(by, &namespace, run.run)?.or_else(|| check_completion(&run).err());
            answers.push(refusal.map(|refusal| not_completed(run.run, refusal)));
            if matches!(answers.last(), Some(None)) {
                lines.push(complete_line(run, level));
            }
        }
        let known = self.told_before((&namespace, &worker), &lines).await?;
        let runs: Vec<RunId> = lines.iter().map(|line| line.run).collect();
        let open = lines.into_iter().zip(&known).filter(|(_, known)| known.is_none());
        let open: Vec<CompleteLine> = open.map(|(line, _)| line).collect();
        let mut completed = Vec::new();
        if !open.is_empty() {
            let worker = WorkerName { namespace, name: worker };
            if open.iter().any(|line| line.result.gives_back()) {
                self.doubts.gives_back(&worker);
            }
            completed = match self.report(by, Command::Complete(Box::new(Complete { worker, lines: open }))).await? {
                Reply::Completed { lines } => lines,
                other => return Err(unexpected(&other, "a completion")),
            };
        }
        let mut completed = completed.into_iter();
        let told = known.into_iter().map(|known| known.or_else(|| completed.next()));
        let mut told = runs.into_iter().zip(told).filter_map(|(run, told)| Some(completed_run(run, told?)));
        Ok(Completed { runs: answers.into_iter().filter_map(|answer| answer.or_else(|| told.next())).collect() })
    }

    /// The answers to completions that need not be written, as with beats: of attempts that are over, or never were the worker's. It may
    /// say again what it has said before.
    async fn told_before(&self, by: (&str, &str), lines: &[CompleteLine]) -> Answer<Vec<Option<Completing>>> {
        let told = || {
            let view = self.view();
            lines.iter().map(|line| told(&view, by, line)).collect::<Answer<Vec<_>>>()
        };
        let known = told()?;
        let is_nowhere = lines.is_empty() && check_namespace(&self.view(), by.0).is_err();
        if !is_nowhere && known.iter().all(Option::is_none) {
            return Ok(known);
        }
        // This node may have yet to hear of the attempt.
        self.barrier(Consistency::Linearizable).await?;
        check_namespace(&self.view(), by.0)?;
        told()
    }
}

/// The answer to a completion. Nothing, where the log has to say it: the worker may have the run, or a node has it.
fn told(view: &View, (namespace, worker): (&str, &str), line: &CompleteLine) -> Answer<Option<Completing>> {
    let Some(run) = view.run(line.run)? else { return Ok(Some(Completing::Lost)) };
    match run.work.as_ref().filter(|work| work.route.namespace == namespace) {
        None => Ok(Some(Completing::Lost)),
        Some(work) if work.route.queue.starts_with('@') || planted!(StaleWorkerHeard) => Ok(None),
        Some(_) if is_anothers(&run, line.token, worker) => Ok(Some(Completing::Lost)),
        Some(_) => Ok(view.told_before(&run, line)?),
    }
}

/// Whether another worker has the attempt. Everybody can read its token. Where callers are known, the log looks at this again.
fn is_anothers(run: &Run, token: Token, worker: &str) -> bool {
    let has_it = run.lease().filter(|_| run.token == token);
    has_it.is_some_and(|lease| lease.worker != worker)
}

/// See [`Service::known`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Known {
    /// It was never a worker's here, as far as anybody remembers.
    Strange,
    /// The last one of a run that has ended so.
    Ended(RunState),
    /// The log has to say whose it is.
    Perhaps,
}

/// Whether the log has yet to hear how far a run is.
fn has_moved(run: &BeatRun, row: &Run) -> bool {
    let known = row.lease().and_then(|lease| lease.progress).map(u32::from);
    let is_news = |said: u32| known.is_none_or(|known| said.abs_diff(known) >= PROGRESS_STEP);
    run.progress.is_some_and(|said| is_news(said.0))
}

fn beaten(run: RunId, beating: Beating) -> BeatenRun {
    match beating {
        Beating::Leased(lasts) => {
            let is_over = lasts == Millis(0);
            let reason = is_over.then(|| "the attempt has taken as long as it may, and ends".to_owned());
            BeatenRun { run, state: Holding::Ok, expires_in: Some(lasts), reason, code: None }
        }
        Beating::Ended(state) => {
            let reason = Some(format!("the run has ended ({})", state.as_str()));
            BeatenRun { run, state: Holding::Cancel, expires_in: None, reason, code: None }
        }
        Beating::ToStop(lasts) => {
            let reason = Some("somebody has cancelled the run: it may be ended until it expires".to_owned());
            BeatenRun { run, state: Holding::Cancel, expires_in: Some(lasts), reason, code: None }
        }
        Beating::Lost => BeatenRun { run, state: Holding::Lost, expires_in: None, reason: None, code: None },
    }
}

/// The answer to a completion that is refused for what it says, or for who says it.
pub fn not_completed(run: RunId, refusal: Refusal) -> CompletedRun {
    CompletedRun::refused(run, refusal.status().as_u16(), refusal.0.code, refusal.detail())
}

fn completed_run(run: RunId, completing: Completing) -> CompletedRun {
    let refused = |code, detail: String| CompletedRun::refused(run, 409, code, detail);
    match completing {
        Completing::Taken(state) => CompletedRun::accepted(run, state),
        Completing::Otherwise(state) => {
            let code = if state.is_finished() { Code::RunFinished } else { Code::LeaseLost };
            refused(code, format!("this attempt has ended otherwise, and the run is {}", state.as_str()))
        }
        Completing::Lost => refused(Code::LeaseLost, "the run is not this worker's, or not any more".into()),
    }
}

fn complete_line(run: CompleteRun, level: Level) -> CompleteLine {
    let result = match run.result {
        WorkResult::Succeed => Completion::Succeeded { output: run.output },
        WorkResult::Fail => Completion::Failed {
            error: run.error.unwrap_or_default(),
            retry: run.retry.unwrap_or_default(),
            prepared: None,
        },
        WorkResult::Decline if level >= Level::ACCOUNTS => Completion::Declined,
        // To builds before that level they are the same.
        WorkResult::Release | WorkResult::Decline => Completion::Released,
    };
    CompleteLine { run: run.run, token: run.token, result }
}

fn check_left(field: &str, json: Option<&Json>) -> Answer<()> {
    let length = json.map_or(0, |json| json.len());
    if length > limits::OUTPUT_BYTES {
        let message = format!("it has {length} bytes, the limit is {}", limits::OUTPUT_BYTES);
        return Err(Refusal::field(Code::LimitExceeded, field, message));
    }
    Ok(())
}

fn check_completion(run: &CompleteRun) -> Answer<()> {
    check_left("output", run.output.as_ref())?;
    let invalid = |field, message: &str| Err(Refusal::field(Code::InvalidField, field, message));
    match run.result {
        result if result != WorkResult::Fail && run.error.is_some() => invalid("error", "only with `fail`"),
        result if result != WorkResult::Fail && run.retry.is_some() => invalid("retry", "only with `fail`"),
        result if result != WorkResult::Succeed && run.output.is_some() => invalid("output", "only with `succeed`"),
        _ => match run.retry {
            Some(RetryAsked::After(after)) if after > LONGEST_RETRY => {
                Err(Refusal::field(Code::LimitExceeded, "retry", format!("{after} is more than {LONGEST_RETRY}")))
            }
            _ => Ok(()),
        },
    }
}
