//! The faults. A *place* is a task, a step as `TASK/STEP`, or an undo as `WORKFLOW/STEP@undo`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;

const HALFWAY: u8 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Kind {
    Lost,
    Kill,
    Stale,
    Fail,
    Leader,
}

/// When a fault comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// After this share of the time that the work takes without faults. Only a kill has another than [`HALFWAY`].
    Percent(u8),
    /// A kill at the answer, which is lost.
    Lost,
    /// A kill at the answer, which arrives.
    Answer,
    /// A lost result that ends its run. The run is then retried.
    Last,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    pub place: String,
    pub moment: Moment,
}

pub fn step_place(workflow: &str, step: &str, is_undo: bool) -> String {
    format!("{workflow}/{step}{}", if is_undo { "@undo" } else { "" })
}

impl Fault {
    pub fn new(kind: Kind, place: &str) -> Self {
        Self { kind, place: place.to_owned(), moment: Moment::Percent(HALFWAY) }
    }

    pub fn describe(&self) -> String {
        let place = self.place.strip_suffix("@undo").map_or(self.place.clone(), |step| format!("the undo of {step}"));
        match (self.kind, self.moment) {
            (Kind::Lost, Moment::Last) => format!("the last result of {place} is lost, and its run is retried"),
            (Kind::Lost, _) => format!("the result of {place} is lost after its effect"),
            (Kind::Kill, Moment::Percent(percent)) => {
                format!("the process is killed at {percent} % of the time of {place}")
            }
            (Kind::Kill, Moment::Answer) => format!("the process is killed as soon as {place} has answered"),
            (Kind::Kill, _) => format!("the process is killed at the answer of {place}, which is lost"),
            (Kind::Stale, _) => format!("a stale attempt of {place} goes on beside its successor"),
            (Kind::Fail, _) => format!("{place} fails for good"),
            (Kind::Leader, _) => format!("the leader dies during {place}"),
        }
    }

    /// Returns how many runs the fault hits at most.
    pub fn max_runs(&self) -> usize {
        match self.kind {
            Kind::Lost if self.moment != Moment::Last => 20,
            Kind::Stale => 5,
            _ => 1,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let moment = match self.moment {
            Moment::Percent(HALFWAY) => String::new(),
            Moment::Percent(percent) => format!("@{percent}"),
            named => format!("@{named:?}").to_lowercase(),
        };
        write!(f, "{}{moment}:{}", format!("{:?}", self.kind).to_lowercase(), self.place)
    }
}

impl FromStr for Fault {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (kind, place) = text.split_once(':').ok_or("write KIND:PLACE, as in lost:order/charge")?;
        let (kind, moment) = kind.split_once('@').map_or((kind, None), |(kind, moment)| (kind, Some(moment)));
        let kind = Kind::from_str(kind, false).or(Err("the kinds are lost, kill, stale, fail and leader"))?;
        let moment = match (kind, moment) {
            (_, None) => Moment::Percent(HALFWAY),
            (Kind::Kill, Some("lost")) => Moment::Lost,
            (Kind::Kill, Some("answer")) => Moment::Answer,
            (Kind::Lost, Some("last")) => Moment::Last,
            (_, Some(percent)) => match percent.parse() {
                Ok(percent @ ..=100) => Moment::Percent(percent),
                _ => {
                    return Err(
                        "a percentage is 0 to 100, as in kill@30:mail; or write kill@lost, kill@answer or lost@last",
                    );
                }
            },
        };
        Ok(Self { moment, ..Self::new(kind, place) })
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
    /// The durable functions that had an attempt.
    pub functions: BTreeSet<String>,
    /// The places at which a run cannot be retried without repeating other work by design.
    pub without_retry: BTreeSet<String>,
    /// How long the work took at the places where it had ended before its kill came.
    pub missed: BTreeMap<String, Duration>,
    pub gaps: BTreeSet<String>,
}

/// What one trial is to do.
pub struct Planned {
    /// The faults, each with how long after the start of the work a kill comes. The clean trial has none.
    pub faults: Vec<(Fault, Duration)>,
    /// See [`Seen::succeeds_at`].
    pub succeeds_at: BTreeMap<String, u32>,
    pub seed: Option<u16>,
    /// The faults were combined without knowing that all of them can take place.
    pub is_combined: bool,
}

impl Planned {
    pub fn faults(&self) -> Vec<Fault> {
        self.faults.iter().map(|(fault, _)| fault.clone()).collect()
    }

    /// Returns whether the trial ends with a retry of the run that has failed.
    pub fn retries(&self) -> bool {
        let faults = || self.faults.iter().map(|(fault, _)| fault);
        faults().any(|fault| fault.moment == Moment::Last) || faults().all(|fault| fault.kind == Kind::Fail)
    }
}
