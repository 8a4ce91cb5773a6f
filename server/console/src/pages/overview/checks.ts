// Reads what `campanile doctor` finds in a namespace.
import { api, call, collect, type Listed, type Schemas } from '../../api/client';

export type Finding = Schemas['Finding'];

/** Enough that a fleet of lost machines does not end the search among the tasks. */
const READ = 1000;

export function readFindings(ns: string, signal: AbortSignal): Promise<Listed<Finding>> {
  return collect(READ, ({ page_token }) =>
    call(api.GET('/v1/namespaces/{ns}/findings', { params: { path: { ns }, query: { page_token } }, signal })),
  );
}

/** A lost machine, a queue that nobody is free to serve and an open breaker are shown with the failures. */
export function needsAttention({ code }: Finding): boolean {
  return ['worker_lost', 'no_workers', 'worker_full', 'breaker_open'].includes(code);
}
