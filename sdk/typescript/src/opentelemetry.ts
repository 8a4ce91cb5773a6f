// The entry point `campanile/opentelemetry`. No other module may import it, because its dependency is optional.
import {
  context,
  createTraceState,
  isSpanContextValid,
  ROOT_CONTEXT,
  SpanKind,
  SpanStatusCode,
  trace,
  type Context,
  type Span,
  type SpanOptions,
} from '@opentelemetry/api';

import type { App } from './app/app.js';
import type { EnqueueCall, EnqueueMiddleware } from './app/task.js';
import { describe } from './errors.js';
import type { TraceContext } from './http/trace.js';
import { isError } from './values.js';
import { Release, SHUTTING_DOWN, type Job, type JobMiddleware } from './worker/job.js';
import type { Worker } from './worker/worker.js';

/** Adds a consumer span around each attempt and, to an app, a producer span around each enqueue. */
export function instrument(target: App | Worker): void {
  target.aroundJob(traceJob);
  if ('aroundEnqueue' in target) target.aroundEnqueue(traceEnqueue);
}

const traceEnqueue: EnqueueMiddleware = (call, next) => {
  const parent = trace.getActiveSpan() ? context.active() : withParent(context.active(), call);
  return inSpan('send', call, { kind: SpanKind.PRODUCER }, parent, async (span) => {
    // The cluster keeps only W3C Trace Context, whichever propagator the program has.
    if (isSpanContextValid(span.spanContext())) {
      const { traceId, spanId, traceFlags, traceState } = span.spanContext();
      call.traceparent = `00-${traceId}-${spanId}-${traceFlags.toString(16).padStart(2, '0')}`;
      call.tracestate = traceState?.serialize() || undefined;
    }
    const runs = await next();
    const count = call.jobs.length;
    span.setAttributes(
      count === 1 ? { 'messaging.message.id': runs[0]?.id } : { 'messaging.batch.message_count': count },
    );
  });
};

const traceJob: JobMiddleware = (job, next) => {
  const attributes = {
    'messaging.message.id': job.runId,
    'campanile.attempt': job.attempt,
  };
  return inSpan('process', job, { kind: SpanKind.CONSUMER, attributes }, withParent(ROOT_CONTEXT, job), next);
};

function withParent(base: Context, { traceparent = '', tracestate }: Partial<TraceContext>): Context {
  const [, traceId = '', spanId = '', flags = ''] = traceparent.split('-');
  const traceState = createTraceState(tracestate);
  const parent = { traceId, spanId, traceFlags: parseInt(flags, 16), traceState, isRemote: true };
  return isSpanContextValid(parent) ? trace.setSpanContext(base, parent) : base;
}

function inSpan(
  operation: string,
  subject: EnqueueCall | Job,
  options: SpanOptions,
  parent: Context,
  action: (span: Span) => Promise<unknown>,
): Promise<void> {
  const attributes = {
    'messaging.system': 'campanile',
    'messaging.operation.name': operation,
    'messaging.operation.type': operation,
    'messaging.destination.name': subject.queue,
    'campanile.task': subject.task,
    ...options.attributes,
  };
  const tracer = trace.getTracer('campanile');
  return tracer.startActiveSpan(`${operation} ${subject.task}`, { ...options, attributes }, parent, async (span) => {
    try {
      await action(span);
    } catch (error) {
      const isDraining = 'signal' in subject && subject.signal.reason?.message === SHUTTING_DOWN;
      if (!(error instanceof Release) && !isDraining) {
        span.recordException(isError(error) ? error : describe(error));
        span.setAttribute('error.type', isError(error) ? error.name : '_OTHER');
        span.setStatus({ code: SpanStatusCode.ERROR, message: describe(error) });
      }
      throw error;
    } finally {
      span.end();
    }
  });
}
