// Changes or erases all runs that match a filter, page by page.
import type { RunSelection } from '../generated/inputs.js';
import type { Operations } from '../generated/operations.js';
import type { ErasedRuns, SelectedRun, SelectedRuns } from '../generated/types.js';
import type { CallOptions } from '../http/call.js';
import { pause, toMilliseconds, type Duration } from '../time.js';

const ERASE_PAUSE_MS = 500;

/** Selects runs. Without another condition, it needs `all: true`. */
export type RunFilter = Omit<RunSelection, 'max' | 'page_token'>;

export interface EraseOptions extends Omit<CallOptions, 'timeout'> {
  /** How long to wait for live runs to end. Default: a minute. */
  timeout?: Duration;
}

/** `erased` also counts the runs that an earlier call has erased. */
export type Erasure = Pick<ErasedRuns, 'erased' | 'remaining'>;

function checkLabels(labels: Record<string, string> | null | undefined): void {
  for (const [name, value] of Object.entries(labels ?? {})) {
    // JSON would leave the label out, and the filter would match more runs.
    if (value === undefined) throw new TypeError(`the filter's label "${name}" has no value`);
  }
}

export async function changeMatching(
  filter: RunFilter,
  change: (selection: RunSelection) => Promise<SelectedRuns>,
): Promise<SelectedRun[]> {
  checkLabels(filter.labels);
  checkLabels(filter.run_labels);
  const runs: SelectedRun[] = [];
  for (let page = await change(filter); ; page = await change({ ...filter, page_token: page.next_page_token })) {
    runs.push(...page.runs);
    if (!page.next_page_token) return runs;
  }
}

export async function eraseMatching(
  client: Operations,
  runLabels: Record<string, string>,
  { timeout = 60, ...options }: EraseOptions,
): Promise<Erasure> {
  checkLabels(runLabels);
  const giveUpAt = performance.now() + toMilliseconds('timeout', timeout);
  for (;;) {
    const pass = await eraseOnce(client, runLabels, options);
    if (!pass.remaining.some(({ reason }) => reason === 'live') || performance.now() >= giveUpAt) return pass;
    await pause(ERASE_PAUSE_MS, options.signal);
  }
}

async function eraseOnce(
  client: Operations,
  runLabels: Record<string, string>,
  options: CallOptions,
): Promise<Erasure> {
  const pass: Erasure = { erased: 0, remaining: [] };
  let token: string | undefined;
  do {
    const page = await client.eraseRuns({ run_labels: runLabels, page_token: token }, options);
    pass.erased += page.erased;
    pass.remaining.push(...page.remaining);
    token = page.next_page_token ?? undefined;
  } while (token);
  return pass;
}
