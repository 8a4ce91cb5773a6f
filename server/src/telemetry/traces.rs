//! Traces. A run passes through several nodes, so the ids of its spans are computed from the replicated state: every
//! node gets the same ids, and nothing more is stored. Nothing here changes what the cluster does.

use std::sync::Arc;

use campanile_model::{Millis, Origin, Run, Timestamp, Token};
use campanile_raft::Replica;
use campanile_seam as seam;
use campanile_store::{StoreResult, View};
use rand::RngExt;
use xxhash_rust::xxh3::xxh3_128;

/// A one-shot that fires later than this after it was written begins its own trace, with a link to the caller's.
const LONG_WAIT: Millis = Millis::from_mins(1);
/// A run has no more ancestors than this.
const MAX_ANCESTORS: usize = 32;

/// Decides which traces are recorded, and sends their spans. No method may block.
pub trait SpanExporter: Send + Sync {
    /// Must give the same answer for the same arguments, on every node.
    fn is_sampled(&self, trace: u128, parent: Option<SpanContext>) -> bool;

    fn export(&self, span: Span);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanContext {
    pub trace: u128,
    pub span: u64,
    pub is_sampled: bool,
}

impl SpanContext {
    /// Reads a `traceparent` that is known to be valid.
    pub(crate) fn parse(traceparent: &str) -> Option<Self> {
        let mut numbers = traceparent.split(['-', ' ']).skip(1).map(|digits| u128::from_str_radix(digits, 16).ok());
        Some(Self { trace: numbers.next()??, span: numbers.next()?? as u64, is_sampled: numbers.next()?? & 1 == 1 })
    }

    pub(crate) fn traceparent(self) -> String {
        format!("00-{:032x}-{:016x}-0{}", self.trace, self.span, u8::from(self.is_sampled))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanKind {
    /// A request that a node has served.
    Server,
    /// An attempt.
    Client,
    Internal,
}

#[derive(Clone, Debug)]
pub struct Span {
    pub context: SpanContext,
    pub parent: Option<u64>,
    pub link: Option<SpanContext>,
    pub name: String,
    pub kind: SpanKind,
    pub start: Timestamp,
    pub end: Timestamp,
    pub attributes: Vec<(&'static str, serde_json::Value)>,
    pub error: Option<String>,
}

/// The place of a run's span in its trace.
pub struct RunTrace {
    pub context: SpanContext,
    pub parent: Option<u64>,
    pub link: Option<SpanContext>,
}

#[derive(Clone)]
pub struct Tracer {
    replica: Replica,
    pub exporter: Option<Arc<dyn SpanExporter>>,
}

impl Tracer {
    pub fn new(replica: Replica, exporter: Option<Arc<dyn SpanExporter>>) -> Self {
        Self { replica, exporter }
    }

    /// Returns the context of a new span for a request, if its trace is recorded.
    pub fn sample_request(&self, parent: Option<SpanContext>) -> Option<SpanContext> {
        let exporter = self.exporter.as_ref()?;
        let mut rng = seam::rng();
        let trace = parent.map_or_else(|| rng.random::<u128>() | 1, |parent| parent.trace);
        exporter.is_sampled(trace, parent).then(|| SpanContext {
            trace,
            span: rng.random::<u64>() | 1,
            is_sampled: true,
        })
    }

    /// Returns an id that is not zero, for a purpose and a run.
    fn id(&self, purpose: &str, run: &Run, token: Token) -> u128 {
        let cluster = self.replica.cluster_id().map_or(0, |cluster| cluster.0);
        xxh3_128(
            &[&cluster.to_be_bytes()[..], &run.id.0.to_be_bytes(), &token.0.to_be_bytes(), purpose.as_bytes()].concat(),
        ) | 1
    }

    fn run_span(&self, run: &Run) -> u64 {
        self.id("run", run, Token::default()) as u64
    }

    pub fn fire_span(&self, run: &Run) -> u64 {
        self.id("fire", run, Token::default()) as u64
    }

    pub fn step_span(&self, run: &Run, position: u32) -> u64 {
        self.id("step", run, Token(position.into())) as u64
    }

    pub fn attempt_span(&self, run: &Run, token: Token) -> u64 {
        self.id("attempt", run, token) as u64
    }

    /// Places a run in the trace of its outermost workflow or fan-out. That one continues the trace of the request that
    /// caused it, or begins its own.
    pub fn trace_of(&self, view: &View, run: &Run) -> StoreResult<RunTrace> {
        let mut ancestors: Vec<Run> = Vec::new();
        while ancestors.len() < MAX_ANCESTORS {
            let last = ancestors.last().unwrap_or(run);
            let parent = last.part().map(|part| part.of).or(last.started_by());
            let Some(parent) = parent.map(|id| view.run(id)).transpose()?.flatten() else { break };
            ancestors.push(parent);
        }
        let root = ancestors.last().unwrap_or(run);
        let caller = root.trace().and_then(|(parent, _)| SpanContext::parse(parent));
        let is_linked = caller.is_some() && self.exporter.is_some() && has_waited_long(view, root)?;
        let (parent, link) = if is_linked { (None, caller) } else { (caller, None) };
        let trace = parent.map_or_else(|| self.id("trace", root, Token::default()), |parent| parent.trace);
        let is_sampled = self.exporter.as_ref().is_some_and(|exporter| exporter.is_sampled(trace, parent));
        let context = SpanContext { trace, span: self.run_span(run), is_sampled };
        Ok(match ancestors.first() {
            Some(parent) => RunTrace { context, parent: Some(self.run_span(parent)), link: None },
            None => RunTrace { context, parent: parent.map(|parent| parent.span), link },
        })
    }

    /// Returns a copy of a run for its target. While tracing is on, the current attempt is the parent in its context.
    pub fn with_attempt_context(&self, mut run: Run) -> Run {
        // The store reports a failed read by itself.
        let trace = self.exporter.as_ref().and_then(|_| self.trace_of(&self.replica.store().view(), &run).ok());
        let Some(RunTrace { context, .. }) = trace else { return run };
        let caller = run
            .trace()
            .filter(|(parent, _)| SpanContext::parse(parent).is_some_and(|parent| parent.trace == context.trace));
        if context.is_sampled || caller.is_none() {
            let traceparent = SpanContext { span: self.attempt_span(&run, run.token), ..context }.traceparent();
            let state = caller.and_then(|(_, state)| state).map(|state| format!(" {state}")).unwrap_or_default();
            run.flow.get_or_insert_default().flow.trace = Some(traceparent + &state);
        }
        run
    }
}

/// Returns whether a run has its trace context from the request that wrote its task, and is not that request's direct
/// result.
fn has_waited_long(view: &View, run: &Run) -> StoreResult<bool> {
    let Some(task) = view.task(run.task)? else { return Ok(false) };
    Ok(if run.origin == Origin::Schedule {
        !task.one_shot || run.fired_at.since(task.version_at) > LONG_WAIT
    } else {
        task.flow.as_ref().map(|flow| &flow.trace) == run.flow.as_ref().map(|flow| &flow.flow.trace)
    })
}
