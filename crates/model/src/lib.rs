//! Campanile's shared data types: ids, tasks, runs, commands and their replies, limits and error codes.
//!
//! Apart from test fixtures, nothing in this crate reads a clock, generates a random number or does I/O. Types know
//! their encoding, but not how they are stored or sent.

pub mod api;
mod base;
mod internal;
mod spec;

pub use base::error::{Code, Rejection, with_causes};
pub use base::ids::{NodeId, OccurrenceId, Origin, ParseIdError, Partition, RunId, ShardId, TaskId, Token};
pub use base::json::Json;
pub use base::ratio::Ratio;
pub use base::time::{Millis, ParseTimeError, Timestamp};
pub use base::{json, limits, text};
pub use spec::alert::*;
pub use spec::breaker::Breaker;
pub use spec::broker::*;
pub use spec::calendar::{CalendarRules, CalendarSpec, Shift, TimeWindow};
pub use spec::event::*;
pub use spec::flow::{Concurrency, Dedup, DedupMode, RateLimit};
pub use spec::graph::Graph;
pub use spec::hook::*;
pub use spec::parts::{AbsentWorkers, Broadcast, Part};
pub use spec::plugin::*;
pub use spec::schedule::{Dst, Schedule};
pub use spec::target::*;
pub use spec::task::*;
pub use spec::trigger::*;
#[doc(hidden)]
pub use spec::variables;
pub use spec::workflow::*;
pub use spec::{secrets, templates};

// Stored types that also appear in requests and responses.
pub use internal::access::{Grant, Right};
pub use internal::level::Level;
pub use internal::namespace::{DEFAULT_NAMESPACE, NetworkRules, Quota};
pub use internal::run::{AttemptRecord, AttemptResult, RunState};
pub use internal::source::{RejectedMessage, SourceGap, SourcePartition};
pub use internal::state::{Kind, Reason, Tally, TaskStatus};
pub use internal::work::{
    AboutWorker, Absence, AbsentWorker, AttemptStart, Labels, LeftOut, QueueSettings, Rate, WorkerOrder,
};
pub use internal::workflow::{StepCounts, StepState};

// The replicated formats, for the other crates of a node. No call of the SDK needs them.
#[cfg(feature = "fixtures")]
#[doc(hidden)]
pub use internal::fixtures;
#[doc(hidden)]
pub use {
    base::ids::LogPosition,
    internal::{
        access::*,
        alert::*,
        audit::*,
        backfill::*,
        calendar::*,
        cluster::*,
        codec,
        command::*,
        content_keys::*,
        doubt::legacy as legacy_doubt,
        doubt::legacy::{stopped, unanswered},
        event_chain::*,
        history::*,
        identity::*,
        inbox::*,
        job::*,
        journal::*,
        namespace::*,
        own_event::*,
        owner::*,
        plugin::*,
        rule::Rule,
        run::*,
        secret::*,
        source::*,
        state::*,
        tokens::*,
        work::*,
        workflow::*,
    },
    spec::breaker::BreakerState,
    spec::defaults::Defaults,
    spec::flow::*,
    spec::parts::{FanOut, PARTS_AT_ONCE, Parts},
    spec::references::*,
};
