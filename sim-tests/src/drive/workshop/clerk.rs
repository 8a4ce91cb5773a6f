//! The clerk: while runs stand in line he changes how many of them may go at one time, or lets all go; he moves one to
//! the front, and sends one home. He has things weighed that wait for each other, and one for its time as well. And he
//! writes tasks back as he has read them, as from a list that somebody has kept. What such a task had decided is not to be
//! done again. And he sells tickets: who has one that is still good gets no other. Who reserves a seat gives up the one
//! that is still held for him, and asks again in the same words, to be sure. Who has sat down on the bench keeps it.

use campanile_client::{Client, Condition, Error, NamedTask};
use campanile_model::api::{
    BeatRequest, BeatRun, ClaimRequest, CompleteRequest, CompleteRun, Holding, RunView, TriggerRequest, WorkResult,
};
use campanile_model::{
    Concurrency, Dedup, DedupMode, Json, Millis, RateLimit, RunId, Schedule, TaskSpec, TaskStatus, Timestamp, limits,
};
use campanile_seam::bound;

use super::errands::{POST, WIDEST, at_the_side};
use super::{Hours, Nodes, papers, runs_of, spec, until_answered};
use crate::drive::recorder::Recorder;
use crate::history::{Event, Work};

/// When a task that he writes back had its first occurrence. The other one is to come when nobody is here any more.
const DECIDED: Timestamp = Timestamp::from_millis(1_000_000_000_000);
const TO_COME: Millis = Millis::from_days(1);

/// Where what is to be stamped waits in vain: nobody is there, and soon it is not worth it any more. Who asks for runs elsewhere does
/// not miss them.
pub const DESK: &str = "desk";
const STAMP: &str = "stamp";
const STAMPED_WITHIN: Millis = Millis(300);
/// The run of a ticket is missed after this time, which frees its key.
pub const TICKET_MISSED_AFTER: Millis = Millis::from_secs(10);

/// Where letters are franked, so far apart. Nobody fetches them, and soon they are not worth it any more.
pub const COUNTER: &str = "counter";
pub const FRANKED_APART: Millis = Millis(500);
const FRANKING: &str = "franking";
pub(super) const FETCHED_WITHIN: Millis = Millis::from_secs(4);

/// Where one thing is weighed at a time, and one parcel in a minute. Nobody takes them away.
pub const SCALES: &str = "scales";
const CARD: &str = "card";
const PARCEL: &str = "parcel";

/// Each is good for so long, a pass from when it was last shown. That is longer than he is away between two visits, as a rule, and
/// shorter than between three. Nobody looks at them.
pub const GOOD_FOR: Millis = Millis::from_secs(6);
const TICKET: &str = "ticket";
const PASS: &str = "pass";
const BOOTH: &str = "booth";
/// A seat is held for as long, and it takes longer until it is known that nobody came.
const SEAT: &str = "seat";
const SEATED_WITHIN: Millis = Millis::from_secs(10);
/// In a park where one goes for a walk, and nobody else. It is free again when its key is.
const BENCH: &str = "bench";
const PARK: &str = "park";
const WALKER: &str = "walker";
/// A run that has just come is there by then.
const COMES_WITHIN: Millis = Millis(300);

pub(super) fn bench() -> (&'static str, TaskSpec) {
    let dedup = Some(Dedup { key: BENCH.into(), ttl: GOOD_FOR, mode: DedupMode::Replace });
    (BENCH, TaskSpec { dedup, deadline: Some(GOOD_FOR), ..spec(Vec::new(), PARK, None) })
}

pub(super) fn tickets() -> [(&'static str, TaskSpec); 3] {
    let (ticket, pass) =
        ((TICKET, DedupMode::Reject, TICKET_MISSED_AFTER), (PASS, DedupMode::Extend, TICKET_MISSED_AFTER));
    [ticket, pass, (SEAT, DedupMode::Replace, SEATED_WITHIN)].map(|(name, mode, within)| {
        let dedup = Some(Dedup { key: name.into(), ttl: GOOD_FOR, mode });
        (name, TaskSpec { dedup, start_by: Some(within), ..spec(Vec::new(), BOOTH, None) })
    })
}

/// Nothing that he does is drawn, so that customers order the same whether he comes or not.
#[derive(Default)]
pub(super) struct Clerk {
    visits: u32,
    /// Tasks that he has written back.
    restored: Vec<String>,
}

impl Clerk {
    /// Looks in between two orders.
    pub async fn look_in(&mut self, nodes: &mut Nodes, hours: &Hours, recorder: &Recorder) {
        if cfg!(madsim) {
            sell(self.visits / 3 % 2 == 1, nodes, hours, recorder).await;
            reserve(self.visits, nodes, hours, recorder).await;
            if self.visits.is_multiple_of(3) {
                sit_down(nodes, hours, recorder).await;
            }
        }
        self.visits += 1;
        match self.visits % 3 {
            0 if cfg!(madsim) => papers::take_leaflets(nodes, hours, recorder).await,
            1 if cfg!(madsim) => papers::want_file(nodes, hours, recorder).await,
            2 if cfg!(madsim) => papers::copy_twice(nodes, hours).await,
            _ => {}
        }
        match self.visits % 6 {
            1 => self.restore(nodes, hours).await,
            2 if cfg!(madsim) => {
                stamp(nodes, hours).await;
                weigh(nodes, hours).await;
            }
            3 if cfg!(madsim) => frank(nodes, hours).await,
            4 if cfg!(madsim) => allow(WIDEST, nodes, hours).await,
            5 if cfg!(madsim) => allow(1, nodes, hours).await,
            _ => {}
        }
    }

    async fn restore(&mut self, nodes: &mut Nodes, hours: &Hours) {
        let name = format!("reminder-{}", self.visits);
        let task = NamedTask {
            name: Some(name.clone()),
            state: Some(TaskStatus::Active),
            decided_until: Some(DECIDED),
            spec: spec(vec![Schedule::At(DECIDED), Schedule::Delay(TO_COME)], POST, None),
        };
        let create = |client: Client| {
            let task = task.clone();
            async move { client.create_task(&task, None).await }
        };
        // One that is there although nobody has said so is refused the next time, and not asked for in the end.
        if until_answered(nodes, hours, create).await.is_some() {
            self.restored.push(name);
        }
    }

    /// Tells what the tasks have done that he has written back, and what has become of the seats and the copies.
    pub async fn tell(&self, nodes: &mut Nodes, recorder: &Recorder) -> Result<(), Error> {
        for task in &self.restored {
            let runs = runs_of(nodes, task).await?;
            recorder.record(Event::Work(Work::Restored { runs: runs.len() as u32 }));
            for RunView { id: run, state, finished_at: ended, .. } in runs {
                recorder.record(Event::Work(Work::Left { run, state, is_followed: false, caused_by: None, ended }));
            }
        }
        for RunView { id: run, fired_at: at, state, replaced_by, .. } in runs_of(nodes, SEAT).await? {
            recorder.record(Event::Work(Work::Reserved { run, at, state, replaced_by }));
        }
        for RunView { id: run, parts, .. } in runs_of(nodes, papers::COPY).await? {
            parts.into_iter().for_each(|parts| recorder.record(Event::Work(Work::Copied { run, parts })));
        }
        Ok(())
    }
}

async fn sell(is_extended: bool, nodes: &mut Nodes, hours: &Hours, recorder: &Recorder) {
    let (task, asked) = (if is_extended { PASS } else { TICKET }, recorder.now());
    let trigger = |client: Client| async move { client.trigger_task(task, None).await };
    if let Some(sold) = until_answered(nodes, hours, trigger).await {
        let (run, deduplicated) = (sold.run, sold.deduplicated);
        recorder.record(Event::Work(Work::Ticket { run, is_extended, asked, deduplicated }));
    }
}

/// Reserves a seat, and asks for it again with the same key: that is one request, whatever was heard of it.
async fn reserve(visit: u32, nodes: &mut Nodes, hours: &Hours, recorder: &Recorder) {
    let (key, payload) = (format!("seat-{visit}"), Some(Json::from_value(&visit.into())));
    let trigger = |client: Client| {
        let (key, request) = (key.clone(), TriggerRequest { payload: payload.clone() });
        async move { client.trigger_task_with(SEAT, &request, Some(&key)).await }
    };
    let Some(reserved) = until_answered(nodes, hours, trigger).await else { return };
    if let Some(again) = until_answered(nodes, hours, trigger).await {
        let lasts: Millis = bound!(IdempotencyTtl, limits::IDEMPOTENCY_TTL);
        let (run, told) = (reserved.run, again.run);
        recorder.record(Event::Work(Work::Again { run, told, lasts_ms: lasts.0 }));
    }
}

/// Somebody sits down on the bench, and gets up for a moment. Whoever wants it then hears that it is taken.
async fn sit_down(nodes: &mut Nodes, hours: &Hours, recorder: &Recorder) {
    let trigger = |client: Client| async move { client.trigger_task(BENCH, None).await };
    let Some(taken) = until_answered(nodes, hours, trigger).await else { return };
    if !has_sat(taken.run, nodes).await.unwrap_or_default() {
        return;
    }
    if let Some(again) = until_answered(nodes, hours, trigger).await {
        let (run, told) = (taken.run, again.run);
        recorder.record(Event::Work(Work::Again { run, told, lasts_ms: GOOD_FOR.0 }));
    }
}

/// Begins with a run and gives it back. Answers whether that is certain.
async fn has_sat(run: RunId, nodes: &mut Nodes) -> Result<bool, Error> {
    let claim = ClaimRequest { wait: COMES_WITHIN, ..ClaimRequest::new(WALKER, vec![PARK.to_owned()]) };
    let claimed = nodes.ask(|client| async move { client.claim(&claim).await }).await?;
    let Some(token) = claimed.runs.iter().find(|claimed| claimed.run == run).map(|claimed| claimed.token) else {
        return Ok(false);
    };
    // What it leaves has to be written down, and so is that it has begun.
    let line = BeatRun { run, token, progress: None, checkpoint: Some(Json::from_value(&"a hat".into())) };
    let beat = BeatRequest { worker: WALKER.into(), runs: vec![line] };
    let beaten = nodes.ask(|client| async move { client.beat(&beat).await }).await?;
    let line = CompleteRun { run, token, result: WorkResult::Release, output: None, error: None, retry: None };
    let release = CompleteRequest { worker: WALKER.into(), runs: vec![line] };
    let told = nodes.ask(|client| async move { client.complete(&release).await }).await?;
    let has_begun = beaten.runs.iter().all(|line| line.state == Holding::Ok);
    Ok(has_begun && told.runs.iter().all(|line| line.status == 200))
}

/// Two are to be stamped one by one, and then, all of a sudden, in whatever order: nobody waits for the other any more.
async fn stamp(nodes: &mut Nodes, hours: &Hours) {
    for (limit, orders) in [(Some(1), 2), (None, 0)] {
        let concurrency = limit.map(|limit| Concurrency { key: STAMP.into(), limit });
        let spec = &TaskSpec { concurrency, start_by: Some(STAMPED_WITHIN), ..spec(Vec::new(), DESK, None) };
        let put = |client: Client| async move { client.put_task(STAMP, spec, Condition::None).await };
        if until_answered(nodes, hours, put).await.is_none() {
            return;
        }
        for _ in 0..orders {
            let trigger = |client: Client| async move { client.trigger_task(STAMP, None).await };
            until_answered(nodes, hours, trigger).await;
        }
    }
}

/// Of those who wait for their letters the last is to be the first, and the one whose turn it would have been goes
/// home.
async fn frank(nodes: &mut Nodes, hours: &Hours) {
    let rate_limit = Some(RateLimit { key: COUNTER.into(), rate: "2/s".parse().expect("a rate") });
    let spec = &TaskSpec { rate_limit, start_by: Some(FETCHED_WITHIN), ..spec(Vec::new(), COUNTER, None) };
    let put = |client: Client| async move { client.put_task(FRANKING, spec, Condition::None).await };
    if until_answered(nodes, hours, put).await.is_none() {
        return;
    }
    let mut runs: Vec<RunId> = Vec::new();
    for _ in 0..5 {
        let trigger = |client: Client| async move { client.trigger_task(FRANKING, None).await };
        runs.extend(until_answered(nodes, hours, trigger).await.map(|started| started.run));
    }
    if let [_, next, .., last] = runs[..] {
        // Either may be too late.
        let _ = nodes.ask(|client| async move { client.prioritize_run(last, 50).await }).await;
        let _ = nodes.ask(|client| async move { client.cancel_run(next).await }).await;
    }
}

/// The first parcel waits for a card, and the second one for its time. When the first two are taken back, the last card is to
/// be weighed, although a parcel came before it.
async fn weigh(nodes: &mut Nodes, hours: &Hours) {
    let concurrency = Some(Concurrency { key: SCALES.into(), limit: 1 });
    let rate_limit = Some(RateLimit { key: SCALES.into(), rate: "1/m".parse().expect("a rate") });
    let card = &TaskSpec { concurrency, start_by: Some(FETCHED_WITHIN), ..spec(Vec::new(), SCALES, None) };
    let parcel = &TaskSpec { rate_limit, ..card.clone() };
    for (name, spec) in [(CARD, card), (PARCEL, parcel)] {
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await };
        if until_answered(nodes, hours, put).await.is_none() {
            return;
        }
    }
    let mut runs: Vec<RunId> = Vec::new();
    for task in [CARD, PARCEL, PARCEL, CARD] {
        let trigger = |client: Client| async move { client.trigger_task(task, None).await };
        runs.extend(until_answered(nodes, hours, trigger).await.map(|started| started.run));
    }
    for run in runs.into_iter().take(2) {
        // It may be too late.
        let _ = nodes.ask(|client| async move { client.cancel_run(run).await }).await;
    }
}

/// From now on so many errands and reports may go at one time. Those who stand in line are to hear of it, too.
async fn allow(limit: u32, nodes: &mut Nodes, hours: &Hours) {
    for (name, spec) in &at_the_side(limit) {
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await };
        if until_answered(nodes, hours, put).await.is_none() {
            return;
        }
    }
}
