// The trace context that calls send unless they are given one.
import { sharedValue } from '../copies.js';

export interface TraceContext {
  traceparent: string;
  tracestate: string | undefined;
}

interface TraceStorage {
  getStore(): TraceContext | undefined;
  run<Result>(context: TraceContext | undefined, callback: () => Result): Result;
}

/** The worker sets `storage`, because following a handler's calls needs a Node.js module. */
export const traces = sharedValue<{ storage?: TraceStorage }>('traces', () => ({}));

const OPENTELEMETRY = Symbol.for('opentelemetry.js.api.1');
const OPENTELEMETRY_SPAN = Symbol.for('OpenTelemetry Context Key SPAN');

/** Returns whether the caller is in a span of OpenTelemetry, which may add a trace context of its own to a request. */
export function hasActiveSpan(): boolean {
  return Reflect.get(globalThis, OPENTELEMETRY)?.context?.active().getValue(OPENTELEMETRY_SPAN) !== undefined;
}
