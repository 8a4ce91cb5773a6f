// The trace context that calls send unless they are given one.

export interface TraceContext {
  traceparent: string;
  tracestate: string | undefined;
}

/** The worker replaces `get`, because following a handler's calls needs a Node.js module. */
export const currentTrace = { get: (): TraceContext | undefined => undefined };
