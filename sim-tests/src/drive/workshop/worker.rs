//! The workers: each of another character, and each writes down what it asked for and what it was told.

use std::sync::Arc;
use std::time::Duration;

use campanile_client::{Error, ErrorKind};
use campanile_model::api::{
    BeatRequest, BeatRun, ClaimRequest, CompleteRequest, CompleteRun, EndedRun, Held, Holding, RetryAsked, WorkResult,
};
use campanile_model::{CLOCKS_DIFFER, Json, Level, Millis, Ratio, RunId, limits};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::errands::{POST, REPORT, SIDE, equipped};
use super::{EMPTY, FEW, GRACE, Hours, MANY, NARROW, Nodes, PAUSE, SLOW, revoke};
use crate::drive::recorder::Recorder;
use crate::history::{Claimed, Event, Heard, Taken, Work};

/// How often a worker says how a run ended, if nobody answers.
const TRIES: usize = 3;
/// How often it asks for its claim again, if it cannot make up its mind to begin: for longer than it is given the same runs.
const HESITATES: usize = 45;
/// About so long take an answer, the next request and their entries together, at most.
const ON_THE_WAY: Duration = Duration::from_millis(40);
/// A number with this behind it is the same.
const POWER: &str = "e0";
/// Of so many checkpoints one is larger than it may be.
const TOO_LARGE: u32 = 16;
/// More than there is to do.
const TOO_FAR: Ratio = Ratio(1001);
/// Nobody has made this queue. A worker may look into it all the same.
const ABSENT: &str = "absent";

/// What a worker does with the runs that it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Character {
    /// Beats when a third of its lease is over, and completes.
    Diligent,
    /// Is never heard again, and gives its claims no names.
    Silent,
    /// Works longer than its lease without a word, says then how far it is, and completes late.
    Slow,
    /// Asks for its claims again, though one of the runs may be cancelled, and completes twice, the second time otherwise.
    Forgetful,
    /// Gives back what it has claimed, begun or not, and says so twice.
    Reluctant,
    /// Fails.
    Unlucky,
}

pub(super) struct Worker {
    name: String,
    character: Character,
    has_lathe: bool,
    lease: Millis,
    nodes: Nodes,
    hours: Arc<Hours>,
    recorder: Recorder,
    rng: SmallRng,
    /// Checkpoints that it has sent.
    saved: u32,
    /// A run of its last claim that nobody misses, and when its lease ends, as far as the worker can tell.
    spare: Option<(RunId, Instant)>,
}

/// A diligent worker, and two or three others. Each begins with another node.
pub(super) fn hire(nodes: &Nodes, hours: &Arc<Hours>, rng: &mut SmallRng, recorder: &Recorder) -> Vec<Worker> {
    use Character::{Diligent, Forgetful, Reluctant, Silent, Slow, Unlucky};
    let mut others = [Silent, Slow, Forgetful, Reluctant, Unlucky];
    others.shuffle(rng);
    let count = rng.random_range(2..=3);
    let mut nodes = nodes.clone();
    let mut hired = Vec::new();
    for character in [Diligent].into_iter().chain(others.into_iter().take(count)) {
        nodes.next();
        let name = format!("{character:?}").to_lowercase();
        let has_lathe = character == Diligent || rng.random_bool(0.5);
        if has_lathe {
            recorder.record(Event::Work(Work::Equipped { worker: name.clone() }));
        }
        hired.push(Worker {
            name,
            character,
            has_lathe,
            lease: Millis(rng.random_range(limits::LEASE_MIN.0..=4000)),
            nodes: nodes.clone(),
            hours: hours.clone(),
            recorder: recorder.clone(),
            rng: SmallRng::seed_from_u64(rng.random()),
            saved: 0,
            spare: None,
        });
    }
    hired
}

impl Worker {
    pub fn name(&self) -> String {
        self.name.clone()
    }

    pub async fn work(mut self) {
        let mut claim = 0_u64;
        while !self.hours.are_over() {
            let asked = self.recorder.now();
            let Some(mut runs) = self.claim(claim).await else {
                // What it would have been told it may yet learn.
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            if runs.is_empty() {
                self.record(Work::Waited { worker: self.name.clone(), asked });
            }
            let character = if self.hours.has_orders() { self.character } else { Character::Diligent };
            if character == Character::Forgetful && self.rng.random_bool(0.5) {
                self.rest(0, 2).await;
                let revoked = self.spare.filter(|_| self.rng.random_bool(0.5));
                if let Some((run, _)) = revoked {
                    revoke(&mut self.nodes, run, GRACE, &self.recorder).await;
                }
                self.nodes.next();
                runs = self.claim(claim).await.unwrap_or_default();
                if revoked.is_some() {
                    // It hears how long it has left for that.
                    runs = self.beat(runs, false).await;
                }
                let mut again = if revoked.is_none() && self.rng.random_bool(0.1) { HESITATES } else { 0 };
                while again > 0 && !runs.is_empty() && self.hours.has_orders() {
                    again -= 1;
                    tokio::time::sleep(PAUSE).await;
                    runs = self.claim(claim).await.unwrap_or_default();
                }
            }
            claim += 1;
            if runs.is_empty() {
                self.look_elsewhere().await;
                tokio::time::sleep(PAUSE).await;
            } else {
                self.perform(character, runs).await;
            }
        }
    }

    async fn perform(&mut self, character: Character, mut runs: Vec<Held>) {
        let begins = character == Character::Diligent || self.rng.random_bool(0.5);
        if begins && character != Character::Silent {
            runs = self.beat(runs, true).await;
        }
        // Each attempt leaves something else.
        let output = self.recorder.now();
        if matches!(character, Character::Silent | Character::Slow) && self.rng.random_bool(0.5) {
            self.revoke_at_the_end().await;
        }
        match character {
            Character::Diligent => {
                // Some runs take longer than a lease, and some longer than an attempt may. In the end all are to be done soon.
                let beats = if self.hours.has_orders() { self.rng.random_range(0..9) } else { 0 };
                for beat in 1..=beats {
                    tokio::time::sleep(self.lease.to_std() / 3).await;
                    runs = self.beat(runs, beat % 4 == 0).await;
                }
                self.complete(&runs, WorkResult::Succeed, output).await;
            }
            Character::Silent => self.rest(3, 6).await,
            Character::Slow => {
                self.rest(2, 8).await;
                // Whatever it is told, it says how they ended, too.
                self.beat(runs.clone(), true).await;
                self.complete(&runs, WorkResult::Succeed, output).await;
            }
            Character::Forgetful => {
                let mut said = [WorkResult::Succeed, WorkResult::Fail];
                said.shuffle(&mut self.rng);
                let other = output + self.rng.random_range(0..2_u64);
                for (result, output) in [(said[0], output), (said[0], other), (said[1], output)] {
                    self.complete(&runs, result, output).await;
                }
            }
            Character::Reluctant => {
                self.rest(0, 2).await;
                let cluster = self.nodes.ask(|client| async move { client.cluster().await }).await;
                // Builds before that level forget what was given back.
                let is_remembered = cluster.is_ok_and(|cluster| cluster.level >= Level::PACE);
                let result = if self.rng.random_bool(0.5) { WorkResult::Release } else { WorkResult::Decline };
                self.complete(&runs, result, output).await;
                if is_remembered {
                    self.complete(&runs, result, output).await;
                }
            }
            Character::Unlucky => self.complete(&runs, WorkResult::Fail, output).await,
        }
    }

    /// Has its spare run cancelled just when the leader decides what becomes of its lease.
    async fn revoke_at_the_end(&mut self) {
        let Some((run, ends)) = self.spare else { return };
        tokio::time::sleep_until(ends - self.rng.random_range(Duration::ZERO..ON_THE_WAY)).await;
        revoke(&mut self.nodes, run, GRACE, &self.recorder).await;
    }

    /// So many thirds of its lease.
    async fn rest(&mut self, least: u64, most: u64) {
        let thirds = least * self.lease.0 / 3..=most * self.lease.0 / 3;
        tokio::time::sleep(Duration::from_millis(self.rng.random_range(thirds))).await;
    }

    /// The runs that it is told it has; nothing, if it was told nothing.
    async fn claim(&mut self, nth: u64) -> Option<Vec<Held>> {
        let claim = nth.to_string();
        let mut queues = vec![SLOW, NARROW, SIDE, POST];
        queues.extend(nth.is_multiple_of(4).then_some(ABSENT));
        queues.shuffle(&mut self.rng);
        let queues = queues.into_iter().map(str::to_owned).collect();
        let request = ClaimRequest {
            claim_id: Some(claim.clone()).filter(|_| self.character != Character::Silent),
            max: self.rng.random_range(1..=3),
            wait: Millis(self.rng.random_range(0..2000)),
            lease: self.lease,
            labels: equipped(self.has_lathe),
            ..ClaimRequest::new(&self.name, queues)
        };
        let asked = self.recorder.now();
        let answer = self.nodes.ask(|client| async move { client.claim(&request).await }).await;
        let answer = answer.inspect_err(|error| self.hear_refusal(error)).ok()?;
        let spare = answer.runs.iter().find(|run| [MANY, FEW].contains(&run.task.as_str()));
        self.spare = spare.map(|run| (run.run, ends_after(run.expires_in.min(answer.beat_within))));
        for run in &answer.runs {
            self.record(Work::Claimed(Claimed {
                worker: self.name.clone(),
                claim: claim.clone(),
                run: run.run,
                token: run.token,
                attempt: run.attempt,
                task: run.task.clone(),
                queue: run.queue.clone(),
                asked,
                lasts_ms: run.expires_in.min(answer.beat_within).0,
                part_of: run.part.map(|part| part.of),
                checkpoint: run.checkpoint.as_ref().map(number),
            }));
            if run.task == REPORT {
                let told = run.payload.as_ref().and_then(|told| serde_json::from_str::<EndedRun>(told.as_str()).ok());
                self.record(Work::Reported { run: run.run, outcome: told.map(|ended| (ended.run, ended.state)) });
            }
        }
        Some(answer.runs.iter().map(|run| Held { run: run.run, token: run.token }).collect())
    }

    /// Asks for one more queue by itself, and is there for the others all the same.
    async fn look_elsewhere(&mut self) {
        let labels = equipped(self.has_lathe);
        let request = ClaimRequest { labels, ..ClaimRequest::new(&self.name, vec![EMPTY.to_owned()]) };
        let _ = self.nodes.ask(|client| async move { client.claim(&request).await }).await;
    }

    /// Says that it has these runs, and perhaps how far it is: then it leaves a checkpoint, which is the time of now. Answers
    /// which of them it goes on with.
    async fn beat(&mut self, runs: Vec<Held>, saves: bool) -> Vec<Held> {
        if runs.is_empty() {
            return runs;
        }
        let asked = self.recorder.now();
        self.saved += u32::from(saves);
        let is_too_large = saves && self.saved.is_multiple_of(TOO_LARGE);
        let value = if is_too_large { "x".repeat(limits::OUTPUT_BYTES).into() } else { asked.into() };
        let checkpoint = saves.then(|| Json::from_value(&value));
        let line = |held: &Held| BeatRun {
            run: held.run,
            token: held.token,
            progress: saves.then_some(Ratio(500)),
            checkpoint: checkpoint.clone(),
        };
        let mut request = BeatRequest { worker: self.name.clone(), runs: runs.iter().map(line).collect() };
        if self.saved.is_multiple_of(3) {
            request.runs[0].progress = Some(TOO_FAR);
        }
        let told: Vec<Heard> = match self.nodes.ask(|client| async move { client.beat(&request).await }).await {
            Ok(beaten) => {
                if let Some((spare, ends)) = &mut self.spare
                    && let Some(lasts) = beaten.runs.iter().find(|run| run.run == *spare).and_then(|run| run.expires_in)
                {
                    *ends = ends_after(lasts);
                }
                for run in beaten.runs.iter().filter(|run| run.state == Holding::Cancel) {
                    if let Some(Millis(lasts_ms)) = run.expires_in {
                        self.record(Work::ToStop { run: run.run, lasts_ms });
                    }
                }
                let told = beaten.runs.iter().map(|run| match (run.state, run.expires_in) {
                    (Holding::Ok, Some(lasts)) => Heard::Renewed { lasts_ms: lasts.0 },
                    _ => Heard::Over,
                });
                told.collect()
            }
            Err(error) if is_without_effect(&error) => {
                self.hear_refusal(&error);
                return runs;
            }
            Err(_) => vec![Heard::Unknown; runs.len()],
        };
        for (Held { run, token }, told) in runs.iter().copied().zip(&told) {
            self.record(Work::Beat { run, token, asked, told: *told, saves: saves && !is_too_large });
        }
        runs.into_iter().zip(told).filter(|(_, told)| *told != Heard::Over).map(|(held, _)| held).collect()
    }

    /// Says how these runs ended, until that is answered or it gives up. The output goes along if they have succeeded, written in one
    /// of two ways.
    async fn complete(&mut self, runs: &[Held], result: WorkResult, output: u64) {
        if runs.is_empty() {
            return;
        }
        let retry = match self.rng.random_range(0..10) {
            0 => RetryAsked::Never,
            1 => RetryAsked::After(Millis::from_secs(5)),
            2..4 => RetryAsked::After(Millis(self.rng.random_range(1..1000))),
            _ => RetryAsked::Auto,
        };
        let retry = (result == WorkResult::Fail).then_some(retry);
        let output = (result == WorkResult::Succeed).then_some(output);
        let line = |held: &Held| CompleteRun {
            run: held.run,
            token: held.token,
            result,
            output: output.and_then(|output| {
                let power = if self.recorder.now().is_multiple_of(2) { POWER } else { "" };
                format!("{output}{power}").parse().ok()
            }),
            error: retry.map(|_| "no luck".to_owned()),
            retry,
        };
        let first_asked = self.recorder.now();
        for _ in 0..TRIES {
            let request = CompleteRequest { worker: self.name.clone(), runs: runs.iter().map(line).collect() };
            let asked = self.recorder.now();
            let answer = self.nodes.ask(|client| async move { client.complete(&request).await }).await;
            let told: Vec<Taken> = match &answer {
                Ok(completed) => {
                    let told = completed.runs.iter().map(|run| match run.status {
                        200 => Taken::Accepted,
                        _ => Taken::Refused { code: run.code.clone().unwrap_or_default() },
                    });
                    told.collect()
                }
                Err(error) if is_without_effect(error) => {
                    let code = error.problem().map_or_else(|| "unreachable".to_owned(), |problem| problem.code.clone());
                    vec![Taken::Refused { code }; runs.len()]
                }
                Err(_) => vec![Taken::Unknown; runs.len()],
            };
            for (Held { run, token }, told) in runs.iter().copied().zip(told) {
                if let (Some(RetryAsked::After(Millis(wait_ms))), Taken::Accepted) = (retry, &told) {
                    self.record(Work::Deferred { run, token, asked: first_asked, wait_ms });
                }
                self.record(Work::Completed { run, token, asked, said: result, told, output });
            }
            if answer.is_ok() {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Of a request that nobody took.
    fn hear_refusal(&self, error: &Error) {
        if let Some(problem) = error.problem() {
            self.record(Work::Refused { worker: self.name.clone(), code: problem.code.clone() });
        }
    }

    fn record(&self, work: Work) {
        self.recorder.record(Event::Work(work));
    }
}

/// When the leader finds a lease ended that lasts so long from now.
fn ends_after(lasts: Millis) -> Instant {
    Instant::now() + lasts.to_std() + CLOCKS_DIFFER.to_std()
}

/// What a worker has left: 0 is none of that.
pub(super) fn number(left: &Json) -> u64 {
    left.as_str().trim_end_matches(POWER).parse().unwrap_or_default()
}

fn is_without_effect(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Refused | ErrorKind::Unreachable | ErrorKind::InvalidRequest)
}
