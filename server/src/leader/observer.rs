//! Follows the log on the leader, and reports what happens to runs: metrics, spans, and a log line for each failure.
//!
//! It only reads. What is committed during a change of the leader, or while it lags, may go unreported.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use campanile_model::{AttemptResult, Run, RunId, RunState, StepState, Timestamp};
use campanile_raft::{EffectEvent, EffectStream, Replica};
use campanile_seam::clock;
use campanile_store::{Effect, RunChange, StoreResult, View};

use crate::leader::leading::while_leading;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::run_log::error_of;
use crate::telemetry::traces::{RunTrace, Span, SpanContext, SpanExporter, SpanKind, Tracer};

const EFFECT_BUFFER: usize = 4096;
const PAUSE: Duration = Duration::from_millis(20);
/// The most attempts whose starts are remembered. The span of another begins at the end of the attempt before it.
const MAX_STARTS: usize = 100_000;

pub async fn run(replica: Replica, metrics: Arc<Metrics>, tracer: Tracer) -> StoreResult<()> {
    while_leading(&replica, || observe(&replica, &metrics, &tracer)).await
}

async fn observe(replica: &Replica, metrics: &Metrics, tracer: &Tracer) -> StoreResult<()> {
    let is_relevant: fn(&Effect) -> bool = match tracer.exporter {
        Some(_) => |effect| matches!(effect, Effect::Activity { .. } | Effect::RunChanged(_)),
        None => |effect| matches!(effect, Effect::Activity { .. }),
    };
    let mut effects = replica.subscribe("observer", EFFECT_BUFFER, is_relevant);
    let mut starts = BTreeMap::new();
    while let Some(event) = next_event(&mut effects).await {
        let EffectEvent::Effects(effects) = event else {
            tracing::warn!("the reporting of runs fell behind the log; metrics and traces miss some runs");
            continue;
        };
        for effect in &effects.list {
            match (effect, &tracer.exporter) {
                (Effect::Activity { namespace, activity }, _) => {
                    metrics.runs.count(namespace, activity);
                    if let evicted @ 1.. = activity.evicted {
                        tracing::warn!(namespace, evicted, "the oldest dead letters were evicted: the quota is full");
                    }
                    let has_failed = |state| matches!(state, RunState::Failed | RunState::TimedOut | RunState::Missed);
                    for ended in activity.ended.iter().filter(|ended| ended.is_listed && has_failed(ended.state)) {
                        log_failure(&replica.store().view(), tracer, namespace, ended.run)?;
                    }
                }
                (Effect::RunChanged(change), Some(exporter)) => {
                    export_spans(&replica.store().view(), tracer, &**exporter, change, &mut starts)?;
                }
                _ => {}
            }
        }
    }
    Ok(())
}

/// Pauses whenever the queue is empty, so that a stream of entries does not wake this thread for each.
async fn next_event(effects: &mut EffectStream) -> Option<EffectEvent> {
    if effects.is_empty() {
        clock::sleep(PAUSE).await;
    }
    effects.next().await
}

fn log_failure(view: &View, tracer: &Tracer, namespace: &str, run: RunId) -> StoreResult<()> {
    let Some(run) = view.run(run)? else { return Ok(()) };
    let task = view.task(run.task)?.map_or_else(|| run.task.to_string(), |task| task.display_name());
    let trace_id = format!("{:032x}", tracer.trace_of(view, &run)?.context.trace);
    tracing::warn!(
        target: "campanile_runs",
        namespace, task, run = %run.id, trace_id, state = run.state.as_str(), attempts = run.attempt, error = error_of(&run),
        "a run failed"
    );
    Ok(())
}

/// Exports the span of an attempt that has ended, and those of a run that has ended.
fn export_spans(
    view: &View,
    tracer: &Tracer,
    exporter: &dyn SpanExporter,
    change: &RunChange,
    starts: &mut BTreeMap<RunId, Timestamp>,
) -> StoreResult<()> {
    if change.state == RunState::Running {
        if starts.len() >= MAX_STARTS {
            starts.pop_first();
        }
        starts.insert(change.run, change.at);
        return Ok(());
    }
    let started = starts.remove(&change.run);
    if change.state == RunState::Pending && started.is_none() {
        return Ok(());
    }
    let Some(run) = view.run(change.run)? else { return Ok(()) };
    let RunTrace { context, parent, link } = tracer.trace_of(view, &run)?;
    if !context.is_sampled {
        return Ok(());
    }
    // A part has a task of its own, which users do not know.
    let whole = run.part().map(|part| view.run(part.of)).transpose()?.flatten();
    let Some(task) = view.task(whole.as_ref().unwrap_or(&run).task)? else { return Ok(()) };
    let mut attributes = vec![
        ("campanile.namespace", task.namespace.as_str().into()),
        ("campanile.task", task.display_name().into()),
        ("campanile.run.id", run.id.to_string().into()),
        ("campanile.target", run.target_kind().into()),
    ];
    let step = run.step().map(|link| &link.step).or(run.details.called_by.as_ref().map(|link| &link.step));
    attributes.extend(step.map(|step| ("campanile.step", step.as_str().into())));
    let spans = RunSpans { tracer, exporter, run: &run, context, attributes };
    spans.export_attempt(change, started);
    if change.state.is_finished() {
        spans.export_steps(view)?;
        let start = run.due_at.min(run.fired_at);
        if run.is_listed() {
            exporter.export(spans.child("fire", tracer.fire_span(&run), start, run.fired_at));
        }
        // The name of a span must not be an id.
        let name = match (step, run.part()) {
            (_, Some(_)) => format!("part {}", task.name),
            (Some(step), None) => format!("step {step}"),
            (None, None) => format!("run {}", task.name),
        };
        let start = if run.is_listed() { start } else { run.fired_at };
        let mut span = spans.child(name.trim_end(), context.span, start, change.at);
        span.attributes.push(("campanile.run.state", change.state.as_str().into()));
        let has_failed = !matches!(change.state, RunState::Succeeded | RunState::Cancelled);
        exporter.export(Span { parent, link, error: has_failed.then(|| error_of(&run).to_owned()), ..span });
    }
    Ok(())
}

/// Builds and exports the spans below that of a run.
struct RunSpans<'a> {
    tracer: &'a Tracer,
    exporter: &'a dyn SpanExporter,
    run: &'a Run,
    context: SpanContext,
    attributes: Vec<(&'static str, serde_json::Value)>,
}

impl RunSpans<'_> {
    fn child(&self, name: &str, span: u64, start: Timestamp, end: Timestamp) -> Span {
        Span {
            context: SpanContext { span, ..self.context },
            parent: Some(self.context.span),
            link: None,
            name: name.to_owned(),
            kind: SpanKind::Internal,
            start,
            end,
            attributes: self.attributes.clone(),
            error: None,
        }
    }

    /// Exports the attempt that this change has ended, if any.
    fn export_attempt(&self, change: &RunChange, started: Option<Timestamp>) {
        let Self { tracer, exporter, run, .. } = *self;
        let ended =
            run.attempts.iter().position(|attempt| (attempt.number, attempt.ended_at) == (change.attempt, change.at));
        if let Some(position) = ended.filter(|_| !run.is_parent()) {
            let attempt = &run.attempts[position];
            let before = run.attempts[..position].last();
            let start = started.or(before.map(|before| before.ended_at)).unwrap_or(run.fired_at);
            let mut span = self.child("attempt", tracer.attempt_span(run, attempt.token), start, attempt.ended_at);
            span.attributes.push(("campanile.attempt", attempt.number.into()));
            span.attributes.extend(attempt.status.map(|status| ("campanile.attempt.status", status.into())));
            let has_failed = !matches!(attempt.result, AttemptResult::Succeeded | AttemptResult::Cancelled);
            exporter.export(Span { kind: SpanKind::Client, error: has_failed.then(|| attempt.error.clone()), ..span });
        }
        // A durable function has released its run to wait. The spans of its worker are children of this one.
        let released = run.work.as_ref().and_then(|work| work.released).filter(|_| run.details.journal.is_some());
        if let Some((token, start)) = released.zip(started).filter(|_| ended.is_none()) {
            exporter.export(Span {
                kind: SpanKind::Client,
                ..self.child("attempt", tracer.attempt_span(run, token), start, change.at)
            });
        }
    }

    /// Exports the stored steps of a durable function.
    fn export_steps(&self, view: &View) -> StoreResult<()> {
        let Self { tracer, exporter, run, .. } = *self;
        for row in view.chains().rows(&view.chains().journal(run)?.unwrap_or_default(), 0) {
            let row = row?;
            // A call has the span of its own run.
            if let Some(end) = row.finished_at.filter(|_| row.run == run.id && row.child.is_none() && !row.is_message())
            {
                let mut span =
                    self.child(&format!("step {}", row.name), tracer.step_span(run, row.position), row.started_at, end);
                span.attributes.push(("campanile.step", row.name.into()));
                exporter.export(Span { error: (row.state == StepState::Failed).then_some(row.error), ..span });
            }
        }
        Ok(())
    }
}
