//! Who had which run when, as the workers of a workshop may count it: from when a claim was answered until its time is up,
//! the worker says how it ended, or it is told that the run is not its own.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::WorkResult;
use campanile_model::{QueueSettings, RunId, RunState, TaskId, Timestamp, Token};

use super::index::{At, Facts};
use super::spans::Span;
use crate::history::{Claimed, Event, Heard, Joined, Late, Served, Taken, Work};

/// The server holds every lease open for so much longer, because clocks differ.
const CLOCKS_DIFFER: u64 = 1_000_000;

/// What a worker said of the end of a run.
#[derive(Clone, Copy, Debug)]
pub struct Ending<'h> {
    pub t: u64,
    pub asked: u64,
    pub said: WorkResult,
    pub told: &'h Taken,
    pub output: Option<u64>,
}

impl Ending<'_> {
    /// Whether it may have counted.
    pub fn may_count(&self) -> bool {
        !matches!(self.told, Taken::Refused { .. })
    }

    pub fn is_accepted(&self) -> bool {
        *self.told == Taken::Accepted
    }

    pub fn gives_back(&self) -> bool {
        matches!(self.said, WorkResult::Release | WorkResult::Decline)
    }
}

/// One worker's time with one run, under one token.
#[derive(Debug)]
pub struct Tenure<'h> {
    /// Every answer that told of it, the first one first.
    pub claims: Vec<At<&'h Claimed>>,
    /// When the worker had the run, the end exclusive.
    pub spans: Vec<Span>,
    pub beats: Vec<Heard>,
    /// The checkpoints that it left, and what came of the beats that they went with.
    pub saved: Vec<(u64, Heard)>,
    pub endings: Vec<Ending<'h>>,
    /// It was told that the run is not its own any more at the first of these times, and had it until the second.
    pub cut_short: Option<(u64, u64)>,
}

impl<'h> Tenure<'h> {
    pub fn first(&self) -> At<&'h Claimed> {
        self.claims[0]
    }

    /// Whether the worker has surely begun: it was told that the run is its own, and has not said that it had yet to begin.
    pub fn is_begun(&self) -> bool {
        let has_declined = self.endings.iter().any(|ending| ending.said == WorkResult::Decline && ending.may_count());
        self.beats.iter().any(|told| matches!(told, Heard::Renewed { .. })) && !has_declined
    }

    /// An answer at `t` gives the worker the run until then.
    fn renew(&mut self, t: u64, until: u64) {
        match self.spans.last_mut() {
            Some(last) if last.to >= t => last.to = until.max(t),
            _ if until > t => self.spans.push(Span { from: t, to: until }),
            _ => {}
        }
    }

    /// From `t` on it is not the worker's.
    fn end(&mut self, t: u64) {
        if let Some(last) = self.spans.last_mut() {
            last.to = last.to.min(t.max(last.from));
        }
    }

    /// A refusal at `t` says that the run is not the worker's.
    fn refused(&mut self, t: u64) {
        let until = self.spans.last().map_or(0, |last| last.to);
        if self.endings.is_empty() && until > t {
            self.cut_short = Some((t, until));
        }
    }
}

/// A letter that somebody ordered, and when.
#[derive(Clone, Copy, Debug)]
pub struct Posted {
    pub t: u64,
    pub number: u64,
    pub asked: u64,
}

/// All that is known of a workshop's runs.
#[derive(Default)]
pub struct Tenures<'h> {
    /// By token, which is the order in the log.
    pub runs: BTreeMap<RunId, BTreeMap<Token, Tenure<'h>>>,
    pub ordered: BTreeMap<RunId, u64>,
    /// When a customer was about to cancel them.
    pub revoked: BTreeMap<RunId, u64>,
    /// Runs that say that another one took their place, and which.
    pub gave_way: BTreeMap<RunId, RunId>,
    pub prioritized: BTreeSet<RunId>,
    /// Workers that were paused, and when.
    pub pauses: Vec<(&'h str, Span)>,
    /// Runs that may be with workers at one time, by queue.
    pub limits: BTreeMap<&'h str, u32>,
    pub settings: BTreeMap<&'h str, QueueSettings>,
    /// When nodes did runs themselves, by run and token, and how those ended.
    pub ran: BTreeMap<RunId, BTreeMap<Token, Span>>,
    /// How these are in the end, and how many milliseconds each takes at least.
    pub made: BTreeMap<RunId, (RunState, u64)>,
    /// Of those, the ones that were tried again although whoever does them had refused them for good.
    pub went_on: BTreeSet<RunId>,
    /// Runs that two programs did at one time, and when that was told.
    pub collided: Vec<(u64, RunId)>,
    /// What workers did that are processes of their own, by run and then by token, and what they said when it was too late.
    pub served: BTreeMap<RunId, Vec<&'h Served>>,
    pub late: Vec<Late>,
    /// How often such processes were killed, or stood still.
    pub struck: usize,
    /// How webhooks have ended, and whether they are dead letters.
    pub sent: Vec<(RunId, RunState, bool)>,
    /// One-shots whose webhooks were sure to fail, and whether these are dead letters.
    pub dared: Vec<(TaskId, bool)>,
    /// Calls that nobody answered, and how many attempts each has had.
    pub called: Vec<(RunId, RunState, u32)>,
    /// Runs that were done in parts.
    pub joined: Vec<&'h Joined>,
    /// Workers that have a lathe.
    pub equipped: BTreeSet<&'h str>,
    /// Queues into which runs do not come when they have fired.
    pub lined: BTreeSet<&'h str>,
    pub posted: BTreeMap<RunId, Vec<Posted>>,
    pub left: BTreeMap<RunId, RunState>,
    /// When those ended, by the log.
    pub ended: BTreeMap<RunId, Timestamp>,
    /// Of those, the ones that another one was to follow, and those that followed which.
    pub followed: Vec<RunId>,
    pub followers: BTreeMap<RunId, RunId>,
    /// What runs that have succeeded had left in the end, and when that was told.
    pub outputs: BTreeMap<RunId, (u64, Option<u64>)>,
    /// When all that are left had been told.
    pub closed: Option<u64>,
    /// How much earlier than it was told a worker may lose a run: by as much as clocks may differ beyond what the server
    /// allows for.
    pub slack: u64,
}

impl<'h> Tenures<'h> {
    pub fn new(facts: &Facts<'h>) -> Self {
        let mut tenures = Self { slack: facts.clock_error().saturating_sub(CLOCKS_DIFFER), ..Self::default() };
        for timed in &facts.history.events {
            if let Event::Work(work) = &timed.event {
                tenures.take(timed.t, work);
            }
        }
        // The cancel of a run cancels its parts. Those may be gone before anybody asks which there were.
        for claimed in tenures.runs.values().flat_map(BTreeMap::values).flat_map(|tenure| &tenure.claims) {
            if let Some(at) = claimed.it.part_of.and_then(|whole| tenures.revoked.get(&whole)).copied() {
                tenures.revoked.entry(claimed.it.run).or_insert(at);
            }
        }
        tenures.served.values_mut().for_each(|served| served.sort_by_key(|it| (it.token, it.from)));
        tenures
    }

    /// Every tenure, by run and then by token.
    pub fn all(&self) -> impl Iterator<Item = (RunId, Token, &Tenure<'h>)> {
        self.runs.iter().flat_map(|(run, by_token)| by_token.iter().map(|(token, tenure)| (*run, *token, tenure)))
    }

    fn take(&mut self, t: u64, work: &'h Work) {
        match work {
            Work::Limited { queue, concurrency } => drop(self.limits.insert(queue, *concurrency)),
            Work::Ruled { queue, settings } => drop(self.settings.insert(queue, *settings)),
            Work::Ordered { run } => drop(self.ordered.insert(*run, t)),
            Work::Paused { worker, since } => self.pauses.push((worker, Span { from: *since, to: t })),
            Work::Revoked { run } => drop(self.revoked.insert(*run, t)),
            Work::GaveWay { run, to } => drop(self.gave_way.insert(*run, *to)),
            Work::Prioritized { run } => drop(self.prioritized.insert(*run)),
            Work::Claimed(claimed) => {
                let tenure = self.runs.entry(claimed.run).or_default().entry(claimed.token).or_insert_with(|| Tenure {
                    claims: Vec::new(),
                    spans: Vec::new(),
                    beats: Vec::new(),
                    saved: Vec::new(),
                    endings: Vec::new(),
                    cut_short: None,
                });
                tenure.claims.push(At { t, it: claimed });
                tenure.renew(t, claimed.asked + claimed.lasts_ms * 1000);
            }
            Work::Beat { run, token, asked, told, saves } => {
                let Some(tenure) = self.tenure(*run, *token) else { return };
                tenure.beats.push(*told);
                tenure.saved.extend(saves.then_some((*asked, *told)));
                match told {
                    Heard::Renewed { lasts_ms } => tenure.renew(t, asked + lasts_ms * 1000),
                    Heard::Over => {
                        tenure.refused(t);
                        tenure.end(t);
                    }
                    Heard::Unknown => {}
                }
            }
            Work::Completed { run, token, asked, said, told, output } => {
                let Some(tenure) = self.tenure(*run, *token) else { return };
                if matches!(told, Taken::Refused { code } if code == "lease_lost" || code == "run_finished") {
                    tenure.refused(t);
                }
                // A worker that says how it ended has stopped.
                tenure.end(*asked);
                tenure.endings.push(Ending { t, asked: *asked, said: *said, told, output: *output });
            }
            Work::Equipped { worker } => drop(self.equipped.insert(worker)),
            Work::Lined { queue } => drop(self.lined.insert(queue)),
            Work::Posted { run, number, asked } => {
                self.posted.entry(*run).or_default().push(Posted { t, number: *number, asked: *asked });
            }
            Work::Left { run, state, is_followed, caused_by, ended } => {
                self.left.insert(*run, *state);
                self.ended.extend(ended.map(|at| (*run, at)));
                self.followed.extend(is_followed.then_some(*run));
                self.followers.extend(caused_by.map(|before| (*run, before)));
            }
            // See [`super::events_seen`].
            Work::Ran { run, token, ended } => {
                let spans = self.ran.entry(*run).or_default();
                match ended {
                    None => drop(spans.insert(*token, Span { from: t, to: u64::MAX })),
                    Some(at) => {
                        if let Some(span) = spans.get_mut(token) {
                            span.to = (*at).max(span.from);
                        }
                    }
                }
            }
            Work::Collided { run } => self.collided.push((t, *run)),
            Work::Served(served) => self.served.entry(served.run).or_default().push(served),
            Work::CameLate(late) => self.late.push(*late),
            Work::Struck { .. } => self.struck += 1,
            // See [`super::programs_found`], too.
            Work::Made { run, state, takes_ms, went_on, .. } => {
                self.made.insert(*run, (*state, *takes_ms));
                self.went_on.extend(went_on.then_some(*run));
            }
            Work::Sent { run, state, is_dead } => self.sent.push((*run, *state, *is_dead)),
            Work::Dared { task, is_dead } => self.dared.push((*task, *is_dead)),
            Work::Called { run, state, attempt } => self.called.push((*run, *state, *attempt)),
            Work::Joined(joined) => {
                // The cancel of a run cancels its parts.
                if let Some(at) = self.revoked.get(&joined.run).copied() {
                    self.revoked.extend(joined.meant.iter().map(|(part, _)| (*part, at)));
                }
                self.joined.push(joined);
            }
            Work::Output { run, output } => drop(self.outputs.insert(*run, (t, *output))),
            Work::Watches | Work::Seen { .. } | Work::Unseen | Work::Outrun => {}
            // See [`super::work_found`], [`super::fair_lines`] and [`super::restored_tasks`].
            Work::Waited { .. } | Work::Moved(_) | Work::Width { .. } | Work::Restored { .. } => {}
            // See [`super::suited_workers`], [`super::shared_keys`], [`super::followed_once`] and [`super::work_counted`].
            Work::Stood { .. } | Work::Ticket { .. } | Work::Reserved { .. } | Work::Again { .. } => {}
            // See [`super::refusals`], [`super::parts_joined`] and [`super::reasons`].
            Work::Refused { .. } | Work::Copied { .. } | Work::Explained { .. } | Work::Counted { .. } => {}
            Work::Reported { .. } | Work::ToStop { .. } => {}
            // See [`super::as_set_up`].
            Work::Attempted { .. } | Work::Deferred { .. } | Work::Hurried { .. } | Work::UsedExpired { .. } => {}
            Work::Closed => self.closed = Some(t),
        }
    }

    fn tenure(&mut self, run: RunId, token: Token) -> Option<&mut Tenure<'h>> {
        self.runs.get_mut(&run)?.get_mut(&token)
    }
}
