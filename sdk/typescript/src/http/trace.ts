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
