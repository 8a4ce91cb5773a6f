//! The faults, and the plan of trials. A *place* is a task, a step as `TASK/STEP`, or an undo as `WORKFLOW/STEP@undo`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const HALFWAY: u8 = 50;
/// Work that takes this long is also killed near its start and its end.
const LONG_WORK: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Kind {
    Lost,
    Kill,
    Stale,
    Fail,
    Leader,
}

impl Kind {
    /// Returns how many runs a fault hits at most.
    pub fn max_runs(self) -> usize {
        match self {
            Self::Lost => 20,
            Self::Stale => 5,
            Self::Kill | Self::Fail | Self::Leader => 1,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    pub place: String,
    /// When a kill comes, as a share of the time that the work takes without faults.
    percent: u8,
}

pub fn step_place(workflow: &str, step: &str, is_undo: bool) -> String {
    format!("{workflow}/{step}{}", if is_undo { "@undo" } else { "" })
}

impl Fault {
    fn new(kind: Kind, place: &str) -> Self {
        Self { kind, place: place.to_owned(), percent: HALFWAY }
    }

    pub fn describe(&self) -> String {
        let place = self.place.strip_suffix("@undo").map_or(self.place.clone(), |step| format!("the undo of {step}"));
        match self.kind {
            Kind::Lost => format!("the result of {place} is lost after its effect"),
            Kind::Kill => format!("the process is killed at {} % of the time of {place}", self.percent),
            Kind::Stale => format!("a stale attempt of {place} goes on beside its successor"),
            Kind::Fail => format!("{place} fails for good"),
            Kind::Leader => format!("the leader dies during {place}"),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = if self.percent == HALFWAY { String::new() } else { format!("@{}", self.percent) };
        write!(f, "{}{percent}:{}", format!("{:?}", self.kind).to_lowercase(), self.place)
    }
}

impl FromStr for Fault {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (kind, place) = text.split_once(':').ok_or("write KIND:PLACE, as in lost:order/charge")?;
        let (kind, percent) = kind.split_once('@').map_or((kind, Ok(HALFWAY)), |(kind, it)| (kind, it.parse()));
        let kind = Kind::from_str(kind, false).or(Err("the kinds are lost, kill, stale, fail and leader"))?;
        let percent = percent.ok().filter(|it| *it <= 100).ok_or("a percentage is 0 to 100, as in kill@30:mail")?;
        Ok(Self { percent, ..Self::new(kind, place) })
    }
}

/// What a trial has shown of the definitions.
#[derive(Clone, Default)]
pub struct Seen {
    /// The places that are defined, and those whose failure starts other work.
    pub defined: BTreeSet<String>,
    pub may_fail: BTreeSet<String>,
    /// The faults that cannot happen at a place.
    pub ruled_out: BTreeSet<(String, Kind)>,
    /// How many jobs of each task were left, because they are delayed.
    pub delayed: BTreeMap<String, usize>,
    /// The places and tasks of all attempts.
    pub attempted: BTreeSet<String>,
    /// How long the first success took at each place.
    pub durations: BTreeMap<String, Duration>,
    /// The earliest attempt that has succeeded at each place. A fault before it would miss the work.
    pub succeeds_at: BTreeMap<String, u32>,
    pub gaps: BTreeSet<String>,
}

pub struct Planned {
    /// The faults, each with how long after the start of the work a kill comes. The clean trial has none.
    pub faults: Vec<(Fault, Duration)>,
    /// See [`Seen::succeeds_at`].
    pub succeeds_at: BTreeMap<String, u32>,
    pub seed: Option<u16>,
}

/// Begins with the clean trial, and adds trials for the places that each one reaches.
pub struct Plan {
    kinds: Vec<Kind>,
    queue: VecDeque<Vec<Fault>>,
    /// The user has named the trial.
    is_fixed: bool,
    seeds: std::ops::RangeInclusive<u16>,
    /// How long the work at each place takes.
    durations: BTreeMap<String, Duration>,
    succeeds_at: BTreeMap<String, u32>,
    /// The places that are reached without faults, and with each step that fails.
    reached: Vec<(Vec<Fault>, Vec<String>)>,
}

impl Plan {
    pub fn new(kinds: &[Kind], only: &[Fault], seeds: u16) -> Self {
        let kinds = if kinds.is_empty() { Kind::value_variants() } else { kinds }.to_vec();
        let is_fixed = !only.is_empty();
        // The failures alone come first, because they show how long the undos take.
        let failures = only.iter().filter(|fault| fault.kind == Kind::Fail).cloned().collect();
        let mut queue = vec![Vec::new(), failures, only.to_vec()];
        queue.dedup();
        let seeds = 1..=if is_fixed { 0 } else { seeds };
        Self {
            kinds,
            queue: queue.into(),
            is_fixed,
            seeds,
            durations: BTreeMap::new(),
            succeeds_at: BTreeMap::new(),
            reached: Vec::new(),
        }
    }

    pub fn remaining(&self) -> usize {
        self.queue.len() + self.seeds.len()
    }

    pub fn next_trial(&mut self) -> Option<Planned> {
        let seed = if self.queue.is_empty() { Some(self.seeds.next()?) } else { None };
        let faults = self.queue.pop_front().or_else(|| self.draw(seed?))?;
        let timed = |fault: Fault| {
            let delay = self.durations.get(&fault.place).copied().unwrap_or_default() * u32::from(fault.percent) / 100;
            (fault, delay)
        };
        Some(Planned { faults: faults.into_iter().map(timed).collect(), succeeds_at: self.succeeds_at.clone(), seed })
    }

    fn draw(&self, seed: u16) -> Option<Vec<Fault>> {
        let mut rng = SmallRng::seed_from_u64(seed.into());
        let (mut faults, places) = self.reached.choose(&mut rng)?.clone();
        let kinds: Vec<Kind> = self.kinds.iter().copied().filter(|kind| *kind != Kind::Fail).collect();
        for _ in 0..3 {
            let mut fault = Fault::new(*kinds.choose(&mut rng)?, places.choose(&mut rng)?);
            if fault.kind == Kind::Kill {
                fault.percent = rng.random_range(0..=100);
            }
            faults.extend((!faults.contains(&fault)).then_some(fault));
        }
        Some(faults)
    }

    /// Plans the faults for the places that a trial was the first to reach.
    pub fn learn(&mut self, planned: &Planned, seen: &Seen, has_passed: bool) {
        let base: Vec<Fault> = planned.faults.iter().map(|(fault, _)| fault.clone()).collect();
        if !has_passed || base.iter().any(|fault| fault.kind != Kind::Fail) {
            return;
        }
        let durations = &seen.durations;
        for (place, took) in durations {
            if self.durations.contains_key(place) {
                continue;
            }
            self.durations.insert(place.clone(), *took);
            self.succeeds_at.extend(seen.succeeds_at.get(place).map(|attempt| (place.clone(), *attempt)));
            let may_fail = base.is_empty() && seen.may_fail.contains(place);
            let applies = |kind: &&Kind| match kind {
                Kind::Fail => may_fail,
                _ => !seen.ruled_out.contains(&(place.clone(), **kind)),
            };
            for kind in self.kinds.iter().filter(|_| !self.is_fixed).filter(applies) {
                let count = if *kind == Kind::Kill && *took >= LONG_WORK { 3 } else { 1 };
                let faults = [HALFWAY, 10, 90].map(|percent| Fault { percent, ..Fault::new(*kind, place) });
                self.queue.extend(faults.into_iter().take(count).map(|fault| [&base[..], &[fault]].concat()));
            }
        }
        self.reached.extend((!durations.is_empty()).then(|| (base, durations.keys().cloned().collect())));
    }
}
