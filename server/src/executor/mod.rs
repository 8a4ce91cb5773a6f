//! The node as a worker: it claims the runs of commands and handlers, and does them.
//!
//! They wait in queues like those of other workers, which only nodes may claim from, and go by the same leases: so at most
//! one node has a run, whatever happens to leaders and networks meanwhile, and only nodes that can do it take it
//! (docs/decisions/0020). This part claims, beats, and says how it went. It decides nothing.

mod attempts;
mod handlers;
mod serving;
mod unable;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use campanile_model::api::{BeatRequest, BeatRun, Holding, RetryAsked};
use campanile_model::secrets::is_secret_variable;
use campanile_model::{
    Claim, Code, CompleteLine, Completion, EXEC_QUEUE, ExecTarget, Labels, Level, Millis, NodeId, RunId, Target, Token,
    limits, node_labels, own_queue, suits,
};
use campanile_raft::{Delivery, EffectStream};
use campanile_runner as runner;
use campanile_seam::{self as seam, Clock, Threads, bound, planted};
use campanile_store::{Effect, StoreError};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use rand::Rng;
use tokio::sync::{mpsc, watch};

use crate::drain::Drain;
use crate::metrics::Metrics;
use crate::service::{Answer, Principal, Refusal, Service, Taken};
pub use attempts::CommandsConfig;
use attempts::{Hands, Leave};
pub use handlers::{HandlerContext, HandlerError, Handlers};
use unable::Unable;

/// Batches of effects that may wait; beyond that all queues are looked at.
pub const EFFECTS: usize = 4096;
/// Its runs are this node's for so long after each beat: as long as it takes others to go on with them when it is gone.
const LEASE: Millis = Millis::from_secs(10);
/// Handlers that run at one time, and runs claimed together.
const HANDLERS_AT_ONCE: usize = 1024;
const CLAIMED_TOGETHER: usize = 256;
/// After a call that nobody answered.
const AGAIN: Duration = Duration::from_millis(200);
/// So long a call waits: one to a leader that has fallen silent would else take longer than the leases last.
const ANSWERED_WITHIN: Duration = Duration::from_secs(2);
/// A node that has much to do leaves the others the first word: so long for each run that it has, and at most so long.
const SHY: Duration = Duration::from_millis(1);
const SHYEST: u32 = 25;
/// One that could not run a command lately leaves it to them for so long.
const YIELDS: Duration = Duration::from_millis(500);
/// Runs that have ended and wait to be heard here.
const ENDED: usize = 1024;

/// A namespace and a queue in it.
type QueueName = (String, String);

/// A run that this node has.
struct Running {
    namespace: String,
    token: Token,
    is_command: bool,
    beat_at: Instant,
    leave: watch::Sender<Leave>,
    /// It has ended, and the log has yet to hear how.
    ended: Option<Completion>,
}

impl Running {
    /// What the log says of it to the node that asked then, and how long it is this node's from there; and by when it has
    /// to end, if somebody has cancelled it.
    fn hear(&mut self, asked: Instant, holding: Holding, lasts: Option<Duration>, stop: Option<Instant>) {
        // Of one that is to end there is nothing more to hear. One that a clock's jump has left no time goes on for what it had.
        self.beat_at = asked + lasts.map_or(LEASE.to_std(), |lasts| (lasts / 3).max(AGAIN));
        self.leave.send_modify(|leave| {
            if let Some(by) = stop {
                leave.stop_by(by);
            }
            leave.until = match lasts {
                Some(lasts) => leave.until.max(asked + lasts),
                // Somebody else may have begun with it.
                None if holding == Holding::Lost => asked,
                None => leave.until,
            };
        });
    }
}

/// What has become of a run: whether this node still has it, and for how long.
type Beat = (RunId, Token, Holding, Option<Duration>);

/// What a call has come to. Each says what it was about.
enum Called {
    Claimed { queue: QueueName, asked: Instant, answer: Answer<(Vec<Taken>, Option<Millis>)> },
    Beaten { namespace: String, asked: Instant, answer: Answer<Vec<Beat>> },
    Told { runs: Vec<(RunId, Token)>, answer: Answer<()> },
}

/// What is answered in time. All that is called here may be called again.
async fn in_time<T>(within: Duration, call: impl Future<Output = Answer<T>>) -> Answer<T> {
    let late = || Err(Refusal::new(Code::OutcomeUnknown, "nobody has answered in time"));
    seam::timeout(within, call).await.unwrap_or_else(late)
}

/// Asks again for a claim whose answer may be lost: until its leases are over, nobody else begins with what it brought.
async fn until_heard<T, F>(clock: &Clock, until: Instant, ask: impl Fn() -> F) -> Answer<T>
where
    F: Future<Output = Answer<T>>,
{
    let (mut within, mut may_be_lost) = (ANSWERED_WITHIN, false);
    loop {
        let answer = in_time(within, ask()).await;
        may_be_lost |= matches!(&answer, Err(Refusal(rejection)) if rejection.code == Code::OutcomeUnknown);
        if answer.is_ok() || !may_be_lost || clock.instant() >= until {
            return answer;
        }
        clock.sleep(AGAIN).await;
        // The cluster may be slow, and not silent.
        within *= 2;
    }
}

/// What one definition brings about is no other's trouble, and its run is not left behind: the node would beat for it until its
/// time is up.
async fn unless_it_panics(work: impl Future<Output = Option<Completion>>) -> Option<Completion> {
    AssertUnwindSafe(work).catch_unwind().await.unwrap_or_else(|_| {
        let error = "the node failed while it did this; see its log".to_owned();
        Some(Completion::Failed { error, retry: RetryAsked::Auto, prepared: None })
    })
}

pub struct Executor {
    node: NodeId,
    /// What it says of itself as a worker.
    labels: Labels,
    service: Service,
    clock: Clock,
    hands: Arc<Hands>,
    commands_at_once: usize,
    effects: EffectStream,
    /// Queues in which something may wait, and when to look.
    wanted: BTreeMap<QueueName, Instant>,
    /// All that this node serves, by namespace: what is for every worker is for it, too.
    served: BTreeMap<String, BTreeSet<String>>,
    /// When it says again that it is there.
    introduces_at: Instant,
    /// Those that are being claimed from, and how many runs may come of it.
    claiming: BTreeMap<QueueName, usize>,
    /// Drawn for this life of the node, and how many claims it has made: so each has a name of its own.
    life: u64,
    claims: u64,
    running: BTreeMap<RunId, Running>,
    /// The node waits for nothing any longer that takes time: what it is still given goes back.
    ends: bool,
    /// Namespaces whose runs are beaten for just now.
    beating: BTreeSet<String>,
    /// Runs whose end is told just now.
    telling: BTreeSet<RunId>,
    calls: FuturesUnordered<BoxFuture<'static, Called>>,
    ended: mpsc::Sender<(RunId, Token, Option<Completion>)>,
    ended_inbox: mpsc::Receiver<(RunId, Token, Option<Completion>)>,
}

/// What of the log it acts on.
pub fn concerns(effect: &Effect) -> bool {
    match effect {
        // The others are for workers that are no nodes.
        Effect::QueueReady { queue, .. } => queue.starts_with('@'),
        effect => matches!(effect, Effect::WorkerOrdered { .. } | Effect::WorkCancelled { .. }),
    }
}

impl Executor {
    /// Handlers run on the caller's threads, no matter what drives the executor.
    pub fn new(
        service: Service,
        labels: Labels,
        commands: Option<&CommandsConfig>,
        handlers: Handlers,
        effects: EffectStream,
        metrics: Arc<Metrics>,
    ) -> Self {
        let clock = service.clock.clone();
        let (ended, ended_inbox) = mpsc::channel(ENDED);
        let told: runner::Told = Arc::new(move |means: &runner::Means| {
            tracing::info!(cgroup = means.cgroup.as_deref(), "commands are limited {means}");
            metrics.show_limits(means);
        });
        let runner = |config: &CommandsConfig| {
            runner::Commands::new(config.runner.clone(), config.rules.clone(), clock.clone(), told)
        };
        let hands = Hands {
            commands: commands.map(runner),
            handlers,
            logs: service.logs.clone(),
            clock: clock.clone(),
            threads: Threads::current(),
            unable: Unable::default(),
        };
        let introduces_at = clock.instant();
        Self {
            node: service.node,
            labels: labels.into_iter().chain(node_labels(service.node)).collect(),
            clock,
            hands: Arc::new(hands),
            commands_at_once: commands.map_or(0, |config| config.at_once),
            service,
            effects,
            wanted: BTreeMap::new(),
            served: BTreeMap::new(),
            introduces_at,
            claiming: BTreeMap::new(),
            life: seam::rng().next_u64(),
            claims: 0,
            running: BTreeMap::new(),
            ends: false,
            beating: BTreeSet::new(),
            telling: BTreeSet::new(),
            calls: FuturesUnordered::new(),
            ended,
            ended_inbox,
        }
    }

    /// Runs until it is told to drain: then it takes nothing more, and ends when all that it has has ended and been told.
    /// What takes too long for that is asked to end, so that others can go on with it at once.
    pub async fn run(mut self, mut drain: Drain) -> Result<(), StoreError> {
        self.look_everywhere()?;
        let (mut drains, hands) = (false, self.hands.clone());
        let mut last_call = drain.clone();
        while !drains || !self.running.is_empty() || !self.calls.is_empty() {
            // A node that was removed would stand in the tables as a worker that does nothing.
            if drains || self.service.replica.is_removed() {
                self.wanted.clear();
                self.served.clear();
            }
            let sleep = self.act();
            tokio::select! {
                biased;
                Some((run, token, how)) = self.ended_inbox.recv() => {
                    self.ended(run, token, how);
                    // Whatever else has ended meanwhile is told together with it.
                    while let Ok((run, token, how)) = self.ended_inbox.try_recv() {
                        self.ended(run, token, how);
                    }
                }
                Some(called) = self.calls.next(), if !self.calls.is_empty() => self.called(called),
                event = self.effects.next() => match event {
                    Some(Delivery::Effects(effects)) => effects.list.iter().for_each(|effect| self.follow(effect)),
                    Some(Delivery::Lagged { .. }) => self.look_everywhere()?,
                    None => break,
                },
                () = hands.handlers.changed() => self.look_everywhere()?,
                () = drain.asked(), if !drains => drains = true,
                within = last_call.asked_to_end(), if !self.ends => {
                    self.ends = true;
                    let by = self.clock.instant() + within;
                    for running in self.running.values() {
                        running.leave.send_modify(|leave| leave.end_with_node(by));
                    }
                }
                () = self.clock.sleep(sleep) => {}
            }
        }
        Ok(())
    }

    fn follow(&mut self, effect: &Effect) {
        match effect {
            Effect::QueueReady { namespace, queue, wanted } => {
                let Some(queue) = self.mine(queue) else { return };
                if self.served.entry(namespace.clone()).or_default().insert(queue.clone()) {
                    self.introduces_at = self.clock.instant();
                }
                if !wanted.is_empty() && !wanted.iter().any(|wanted| suits(wanted, &self.labels)) {
                    return;
                }
                let queue = (namespace.clone(), queue);
                let shy = SHY * u32::try_from(self.running.len()).unwrap_or(SHYEST).min(SHYEST);
                let at = self.clock.instant() + if self.yields(&queue) { YIELDS } else { shy };
                let known = self.wanted.entry(queue).or_insert(at);
                *known = at.min(*known);
            }
            // What it was not given meanwhile still waits.
            Effect::WorkerOrdered { worker } if *worker == self.worker(&worker.namespace) => {
                let now = self.clock.instant();
                for queue in self.served.get(&worker.namespace).into_iter().flatten() {
                    self.wanted.entry((worker.namespace.clone(), queue.clone())).or_insert(now);
                }
            }
            Effect::WorkCancelled { run, token, .. } => {
                if let Some(running) = self.running.get(run).filter(|running| running.token == *token) {
                    let by = self.ends_by(*run);
                    running.leave.send_modify(|leave| leave.stop_by(by));
                }
            }
            _ => {}
        }
    }

    /// By when a run has to end that was cancelled: anyone who did so may have said how long that may take.
    fn ends_by(&self, run: RunId) -> Instant {
        let row = self.service.view().run(run).ok().flatten().filter(|row| !row.state.is_finished());
        let by = row.and_then(|row| row.flow.as_ref().and_then(|flow| flow.cancelled_by));
        let within = by.map_or(limits::STOP_WITHIN, |by| by.since(self.clock.now()));
        self.clock.instant() + within.min(limits::CANCEL_GRACE_MAX).to_std()
    }

    /// Makes all calls that are due. Says how long there is nothing to do.
    fn act(&mut self) -> Duration {
        self.tell();
        let now = self.clock.instant();
        if self.introduces_at <= now {
            self.introduce(now);
        }
        let mut next = self.introduces_at;
        // Handlers, and commands. What is being claimed may all come.
        let mut has = [0_usize; 2];
        self.running.values().for_each(|running| has[usize::from(running.is_command)] += 1);
        self.claiming.iter().for_each(|((_, queue), most)| has[usize::from(queue == EXEC_QUEUE)] += most);
        // Namespaces share the room: who has waited longest is first.
        let mut wanted: Vec<_> = std::mem::take(&mut self.wanted).into_iter().collect();
        wanted.sort_by_key(|(_, at)| *at);
        for (queue, at) in wanted {
            let kind = usize::from(queue.1 == EXEC_QUEUE);
            let room = [HANDLERS_AT_ONCE, self.commands_at_once][kind].saturating_sub(has[kind]);
            if at > now || room == 0 || self.claiming.contains_key(&queue) {
                if at > now && room > 0 {
                    next = next.min(at);
                }
                self.wanted.insert(queue, at);
                continue;
            }
            let most = room.min(self.share(&queue));
            has[kind] += most;
            self.claim(queue, most);
        }
        while let Some((at, namespace)) = self.next_beat() {
            if at > now {
                next = next.min(at);
                break;
            }
            self.beat(now, namespace);
        }
        next.saturating_duration_since(now)
    }

    /// When the next beat is due, and for which namespace: no other waits for the answer of one.
    fn next_beat(&self) -> Option<(Instant, String)> {
        let open = self.running.values().filter(|running| !self.beating.contains(&running.namespace));
        open.min_by_key(|running| running.beat_at).map(|running| (running.beat_at, running.namespace.clone()))
    }

    fn claim(&mut self, queue: QueueName, max: usize) {
        let mut about = self.about(&queue.0);
        if queue.1 == EXEC_QUEUE {
            about.labels.extend(self.left_over(&queue.0).unwrap_or_default());
        }
        self.claims += 1;
        let claim = Claim {
            worker: self.worker(&queue.0),
            id: Some(format!("{:016x}-{}", self.life, self.claims)),
            queues: vec![queue.1.clone()],
            max: max as u32,
            lease: bound!(NodeLease, LEASE),
            about,
        };
        self.claiming.insert(queue.clone(), max);
        let (service, asked) = (self.service.clone(), self.clock.instant());
        self.calls.push(Box::pin(async move {
            let until = asked + claim.lease.to_std();
            // However often it asks, it counts from the first time: no lease has begun before.
            let answer = until_heard(&service.clock, until, || service.take(claim.clone())).await;
            Called::Claimed { queue, asked, answer }
        }));
    }

    /// Says that it has its runs of a namespace: of some the time is a third over.
    fn beat(&mut self, now: Instant, namespace: String) {
        let mut runs = Vec::new();
        for (run, running) in self.running.iter_mut().filter(|(_, running)| running.namespace == namespace) {
            if runs.len() < limits::BEAT_RUNS {
                running.beat_at = now + AGAIN;
                runs.push(BeatRun { run: *run, token: running.token, progress: None, checkpoint: None });
            }
        }
        self.beating.insert(namespace.clone());
        let request = BeatRequest { worker: self.worker(&namespace).name, runs: runs.clone() };
        let service = self.service.clone();
        self.calls.push(Box::pin(async move {
            let by = Principal::cluster();
            let answer = in_time(ANSWERED_WITHIN, service.beat(&by, namespace.clone(), request)).await;
            let answer = answer.map(|beaten| {
                let told = beaten.runs.iter().map(|told| (told.state, told.expires_in.map(Millis::to_std)));
                runs.iter().zip(told).map(|(run, (holding, lasts))| (run.run, run.token, holding, lasts)).collect()
            });
            Called::Beaten { namespace, asked: now, answer }
        }));
    }

    /// Tells the log of what has ended.
    fn tell(&mut self) {
        let mut by_namespace: BTreeMap<&str, Vec<CompleteLine>> = BTreeMap::new();
        for (run, running) in &self.running {
            if let Some(result) = running.ended.clone().filter(|_| !self.telling.contains(run)) {
                let lines = by_namespace.entry(&running.namespace).or_default();
                if lines.len() < limits::CLAIM_RUNS as usize {
                    lines.push(CompleteLine { run: *run, token: running.token, result });
                }
            }
        }
        for (namespace, lines) in by_namespace {
            let runs: Vec<_> = lines.iter().map(|line| (line.run, line.token)).collect();
            self.telling.extend(runs.iter().map(|(run, _)| *run));
            let (service, worker) = (self.service.clone(), self.worker(namespace));
            self.calls.push(Box::pin(async move {
                // A refusal says that the run is somebody else's by now, or has ended otherwise.
                let answer = in_time(ANSWERED_WITHIN, service.give(worker, lines)).await.map(drop);
                if answer.is_err() {
                    service.clock.sleep(AGAIN).await;
                }
                Called::Told { runs, answer }
            }));
        }
    }

    fn called(&mut self, called: Called) {
        match called {
            Called::Claimed { queue, asked, answer } => {
                self.claiming.remove(&queue);
                let now = self.clock.instant();
                let again = match answer {
                    Ok((taken, again_in)) => {
                        let has_more = !taken.is_empty() && self.waiting(&queue) != (0, 0);
                        taken.into_iter().for_each(|taken| self.start(&queue.0, taken, asked));
                        let next = now + if self.yields(&queue) { YIELDS } else { Duration::ZERO };
                        again_in.map(|wait| now + wait.to_std()).or(has_more.then_some(next))
                    }
                    Err(Refusal(rejection)) => {
                        tracing::debug!(%rejection, queue = queue.1, "runs were not claimed; trying again");
                        Some(now + AGAIN)
                    }
                };
                if let Some(at) = again {
                    self.wanted.entry(queue).or_insert(at);
                }
            }
            Called::Beaten { namespace, asked, answer } => {
                self.beating.remove(&namespace);
                for (run, token, holding, lasts) in answer.into_iter().flatten() {
                    let stop = (holding != Holding::Ok).then(|| self.ends_by(run));
                    if let Some(running) = self.running.get_mut(&run).filter(|running| running.token == token) {
                        running.hear(asked, holding, lasts, stop);
                    }
                }
            }
            Called::Told { runs, answer } => {
                for (run, token) in runs {
                    self.telling.remove(&run);
                    // Without an answer it is told again, for as long as it is this node's.
                    let is_over = |running: &Running| self.clock.instant() >= running.leave.borrow().until;
                    let known = self.running.get(&run).filter(|running| running.token == token);
                    if known.is_some_and(|running| answer.is_ok() || is_over(running)) {
                        self.running.remove(&run);
                    }
                }
            }
        }
    }

    /// What waits in a queue for any node, and for this one alone, as far as it knows. If that cannot be read, the next look
    /// says so.
    fn waiting(&self, (namespace, queue): &QueueName) -> (u64, u64) {
        let (view, own) = (self.service.view(), own_queue(queue, &self.worker(namespace).name));
        let waiting = |queue: &str| view.queue(namespace, queue).ok().flatten().map_or(0, |row| row.waiting);
        (waiting(queue), waiting(&own))
    }

    /// Whether others are to have the first word, because it could not do what was in this queue last.
    fn yields(&self, (namespace, queue): &QueueName) -> bool {
        queue == EXEC_QUEUE && self.hands.unable.is_known(self.clock.instant()) && !self.others(namespace).is_empty()
    }

    /// How many runs it claims together: it leaves the other nodes theirs. What they do not take is there for its next claim.
    fn share(&self, queue: &QueueName) -> usize {
        if self.yields(queue) {
            return 1;
        }
        let (waiting, own) = self.waiting(queue);
        let nodes = self.service.view().nodes().unwrap_or_default().iter().filter(|node| node.up).count();
        let share = waiting.div_ceil(nodes.max(1) as u64) + own;
        usize::try_from(share).unwrap_or(CLAIMED_TOGETHER).clamp(1, CLAIMED_TOGETHER)
    }

    fn start(&mut self, namespace: &str, taken: Taken, asked: Instant) {
        let (run, token) = (taken.run.id, taken.run.token);
        let lasts = taken.lasts.to_std();
        let until = if planted!(CommandsOutlive) { asked + lasts * 60 } else { asked + lasts };
        let (leave, left) = watch::channel(Leave::until(until));
        let is_command = matches!(taken.spec.target, Target::Exec(_));
        let (namespace, of) = (namespace.to_owned(), namespace.to_owned());
        // It was claimed before that, and the answer came late.
        let ended = self.ends.then_some(Completion::Released);
        self.running.insert(run, Running { namespace, token, is_command, beat_at: asked + lasts / 3, leave, ended });
        if self.ends {
            return;
        }
        let (hands, ended) = (self.hands.clone(), self.ended.clone());
        let secrets = self.service.secrets.clone();
        let log_knows = self.service.view().level() >= Level::ROOM;
        seam::spawn(async move {
            let work = async {
                match &taken.spec.target {
                    Target::Exec(exec) => match secrets.fill_in_variables(&of, &exec.env) {
                        Ok(env) => {
                            let hidden = secrets.hidden_in(&of, &exec.env, is_secret_variable);
                            let exec = ExecTarget { env: env.into_owned(), ..exec.clone() };
                            hands.exec(&taken, (&exec, hidden), left, log_knows).await
                        }
                        // The secret, or the key that opens it, may be put in its place yet.
                        Err(error) => Some(Completion::Failed { error, retry: RetryAsked::Auto, prepared: None }),
                    },
                    Target::Handler(handler) => hands.handle(&taken, handler, left).await,
                    Target::Http(_) | Target::Queue(_) => None,
                }
            };
            let how = unless_it_panics(work).await;
            let _ = ended.send((run, token, how)).await;
        });
    }

    fn ended(&mut self, run: RunId, token: Token, how: Option<Completion>) {
        let Some(running) = self.running.get_mut(&run).filter(|running| running.token == token) else { return };
        match how {
            Some(how) => running.ended = Some(how),
            None => drop(self.running.remove(&run)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, ready};

    use campanile_model::{AboutWorker, HANDLER_QUEUE, HandlerTarget, TaskSpec};

    use super::*;
    use crate::access::Access;
    use crate::dispatcher::Deliveries;
    use crate::testing::OneNode;
    use crate::vault::Vault;

    fn executor(node: &OneNode) -> Executor {
        let service = Service::new(
            (NodeId(1), true),
            (node.replica.clone(), Threads::current()),
            (Access::default(), Vault::default()),
            node.clock.clone(),
            node.plans.clone(),
            Arc::default(),
            (Default::default(), Deliveries::channel().0),
        );
        let effects = node.replica.subscribe("a test", EFFECTS, concerns);
        Executor::new(service, Labels::new(), None, Handlers::default(), effects, Arc::default())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_claim_has_a_name_by_which_it_is_answered_again() {
        let node = OneNode::start().await;
        node.put("a", TaskSpec::new(Vec::new(), Target::Handler(HandlerTarget::new("h")))).await;
        let run = node.trigger("a").await;
        let (mut executor, queue) = (executor(&node), format!("{HANDLER_QUEUE}h"));
        executor.claim(("default".to_owned(), queue.clone()), 1);
        let Some(Called::Claimed { answer, .. }) = executor.calls.next().await else { panic!("it was not claimed") };
        let taken = |answer: Answer<(Vec<Taken>, Option<Millis>)>| -> Vec<(RunId, Token)> {
            answer.expect("an answer").0.iter().map(|taken| (taken.run.id, taken.run.token)).collect()
        };
        let first = taken(answer);
        assert_eq!(first.iter().map(|(run, _)| *run).collect::<Vec<_>>(), [run]);
        let worker = executor.worker("default");
        let known = node.replica.store().view().worker(&worker).expect("a disk").expect("it has claimed");
        let (id, queues, about) = (known.claims.last().cloned(), vec![queue], AboutWorker::default());
        let again = Claim { worker, id, queues, max: 1, lease: LEASE, about };
        assert_eq!(taken(executor.service.take(again).await), first);
        node.stop().await;
    }

    #[tokio::test]
    async fn a_run_at_which_the_node_panics_has_failed() {
        let how = unless_it_panics(async { panic!("on purpose") }).await;
        assert!(matches!(how, Some(Completion::Failed { retry: RetryAsked::Auto, .. })), "{how:?}");
    }

    #[tokio::test]
    async fn what_may_have_been_claimed_is_asked_for_again() {
        let clock = Clock::system();
        for (first, expected) in [(Code::OutcomeUnknown, (true, 3)), (Code::Overloaded, (false, 1))] {
            let asked = Cell::new(0);
            let ask = || {
                asked.set(asked.get() + 1);
                ready(match asked.get() {
                    1 => Err(Refusal::new(first, "the first")),
                    2 => Err(Refusal::new(Code::NoLeader, "the second")),
                    _ => Ok(()),
                })
            };
            let answer = until_heard(&clock, clock.instant() + LEASE.to_std(), ask).await;
            assert_eq!((answer.is_ok(), asked.get()), expected, "{first}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_leader_that_is_silent_holds_back_no_other_beat() {
        let late = in_time(Duration::from_millis(1), pending::<Answer<()>>()).await;
        assert!(late.is_err_and(|Refusal(rejection)| rejection.code == Code::OutcomeUnknown));
        let node = OneNode::start().await;
        let mut executor = executor(&node);
        let beat_at = executor.clock.instant();
        for (run, namespace) in [(1, "a"), (2, "b")] {
            let (namespace, token, leave) = (namespace.to_owned(), Token(run), watch::channel(Leave::until(beat_at)).0);
            let running = Running { namespace, token, is_command: true, beat_at, leave, ended: None };
            executor.running.insert(RunId(run), running);
        }
        executor.act();
        assert_eq!(executor.beating, ["a", "b"].map(str::to_owned).into());
        node.stop().await;
    }

    #[test]
    fn what_a_beat_says_is_over_is_asked_to_end() {
        let asked = seam::clock::instant();
        let secs = Duration::from_secs;
        let heard = |holding: Holding, lasts: Option<u64>| {
            let (leave, left) = watch::channel(Leave::until(asked + secs(6)));
            let (namespace, token, is_command, ended) = (String::new(), Token(1), true, None);
            let mut running = Running { namespace, token, is_command, beat_at: asked, leave, ended };
            let by = (holding != Holding::Ok).then_some(asked + secs(30));
            running.hear(asked, holding, lasts.map(secs), by);
            let Leave { until, stop, .. } = *left.borrow();
            (stop == by, until.saturating_duration_since(asked), running.beat_at > asked)
        };
        assert_eq!(heard(Holding::Ok, Some(9)), (true, secs(9), true));
        assert_eq!(heard(Holding::Ok, Some(0)), (true, secs(6), true), "it has what it had, and asks again in a while");
        assert_eq!(heard(Holding::Cancel, Some(9)), (true, secs(9), true), "it has time to end");
        assert_eq!(heard(Holding::Cancel, None), (true, secs(6), true));
        assert_eq!(heard(Holding::Lost, None), (true, Duration::ZERO, true), "another node may have it");
    }

    #[test]
    fn the_least_patient_is_heard() {
        let now = seam::clock::instant();
        let by = |second| now + Duration::from_secs(second);
        let mut leave = Leave::until(now);
        for (said, expected) in [(60, 60), (3600, 60), (5, 5)] {
            leave.stop_by(by(said));
            assert_eq!(leave.stop, Some(by(expected)));
        }
        leave.end_with_node(by(2));
        assert_eq!((leave.stop, leave.stopped()), (Some(by(2)), Completion::Released), "it was cancelled before");
    }

    #[test]
    fn what_ends_with_its_node_is_done_again() {
        let now = seam::clock::instant();
        let mut leave = Leave::until(now);
        leave.end_with_node(now);
        assert!(matches!(leave.stopped(), Completion::Failed { retry: RetryAsked::Auto, .. }));
        leave.stop_by(now);
        assert_eq!(leave.stopped(), Completion::Released, "somebody has cancelled it meanwhile");
    }
}
