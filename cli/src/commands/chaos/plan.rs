//! The plan of trials. It grows with what the trials show.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use clap::ValueEnum;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::faults::{Fault, Kind, Moment, Planned, Seen};
use super::trial::Outcome;

/// Work that takes this long is killed at each fifth of its time.
const LONG_WORK: Duration = Duration::from_millis(100);
/// How often a trial is repeated whose kill has come after the work.
const MAX_REPEATS: u8 = 2;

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
    /// The places that have survived a lost result.
    survivors: BTreeSet<String>,
    /// Each failure that was survived, with the places whose results can be lost beside it. These trials come last.
    failures: VecDeque<(Fault, Vec<String>)>,
    /// How often the current trial has been repeated.
    repeats: u8,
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
            survivors: BTreeSet::new(),
            failures: VecDeque::new(),
            repeats: 0,
        }
    }

    pub fn remaining(&self) -> usize {
        self.queue.len() + self.failures.len() + self.seeds.len()
    }

    pub fn next_trial(&mut self) -> Option<Planned> {
        self.repeats = 0;
        if let Some(faults) = self.queue.pop_front() {
            return Some(self.timed(faults));
        }
        while let Some((failure, places)) = self.failures.pop_front() {
            let losses = places.iter().filter(|place| self.survivors.contains(*place));
            let faults: Vec<_> =
                [failure].into_iter().chain(losses.map(|place| Fault::new(Kind::Lost, place))).collect();
            if faults.len() > 1 {
                return Some(Planned { is_combined: true, ..self.timed(faults) });
            }
        }
        let seed = self.seeds.next()?;
        Some(Planned { seed: Some(seed), is_combined: true, ..self.timed(self.draw(seed)?) })
    }

    fn timed(&self, faults: Vec<Fault>) -> Planned {
        let timed = |fault: Fault| {
            let delay = match fault.moment {
                Moment::Percent(percent) => self.duration(&fault.place) * u32::from(percent) / 100,
                _ => Duration::ZERO,
            };
            (fault, delay)
        };
        let faults = faults.into_iter().map(timed).collect();
        Planned { faults, succeeds_at: self.succeeds_at.clone(), seed: None, is_combined: false }
    }

    fn duration(&self, place: &str) -> Duration {
        self.durations.get(place).copied().unwrap_or_default()
    }

    /// Returns the trial again, with earlier kills, if one has come after work that is long enough to aim at.
    pub fn repeat(&mut self, planned: &Planned, outcome: &mut Outcome) -> Option<Planned> {
        let missed = &mut outcome.seen.missed;
        missed.retain(|_, took| *took >= LONG_WORK);
        if missed.is_empty() || outcome.problem.is_some() || self.repeats == MAX_REPEATS {
            return None;
        }
        self.repeats += 1;
        self.durations.extend(missed.clone());
        Some(Planned { seed: planned.seed, is_combined: planned.is_combined, ..self.timed(planned.faults()) })
    }

    fn draw(&self, seed: u16) -> Option<Vec<Fault>> {
        let mut rng = SmallRng::seed_from_u64(seed.into());
        let (mut faults, places) = self.reached.choose(&mut rng)?.clone();
        let kinds: Vec<Kind> = self.kinds.iter().copied().filter(|kind| *kind != Kind::Fail).collect();
        for _ in 0..3 {
            let mut fault = Fault::new(*kinds.choose(&mut rng)?, places.choose(&mut rng)?);
            if fault.kind == Kind::Kill {
                fault.moment = Moment::Percent(rng.random_range(0..=100));
            }
            faults.extend((!faults.contains(&fault)).then_some(fault));
        }
        Some(faults)
    }

    /// Plans the trials that follow from one that has passed.
    pub fn learn(&mut self, planned: &Planned, outcome: &Outcome) {
        let faults = planned.faults();
        let seen = &outcome.seen;
        if faults.iter().all(|fault| fault.kind == Kind::Fail) {
            self.add_new_places(&faults, seen);
        }
        match &faults[..] {
            _ if self.is_fixed || planned.is_combined => {}
            [lost] if *lost == Fault::new(Kind::Lost, &lost.place) => {
                self.survivors.extend(outcome.exhausted.is_empty().then(|| lost.place.clone()));
                if !seen.without_retry.contains(&lost.place) {
                    self.queue.push_back(vec![Fault { moment: Moment::Last, ..lost.clone() }]);
                }
            }
            [failure] if failure.kind == Kind::Fail && self.kinds.contains(&Kind::Lost) => {
                let ended: BTreeSet<_> = seen.durations.keys().chain(&seen.functions).collect();
                let places = ended.into_iter().filter(|place| **place != failure.place).cloned().collect();
                self.failures.push_back((failure.clone(), places));
            }
            _ => {}
        }
    }

    /// Plans the faults for the places that a trial with these failures was the first to reach.
    fn add_new_places(&mut self, base: &[Fault], seen: &Seen) {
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
                let fault = Fault::new(*kind, place);
                let mut moments = vec![fault.moment];
                if *kind == Kind::Kill && *took >= LONG_WORK {
                    moments.extend([10, 30, 70, 90].map(Moment::Percent));
                }
                // An attempt of a function may end without an answer, at a wait.
                if *kind == Kind::Kill && !seen.functions.contains(place) {
                    moments.extend([Moment::Lost, Moment::Answer]);
                }
                let faults = moments.into_iter().map(|moment| Fault { moment, ..fault.clone() });
                self.queue.extend(faults.map(|fault| [base, &[fault]].concat()));
            }
        }
        self.reached.extend((!durations.is_empty()).then(|| (base.to_vec(), durations.keys().cloned().collect())));
    }
}
