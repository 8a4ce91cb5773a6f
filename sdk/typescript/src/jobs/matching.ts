// Changes all runs that match a filter, page by page.
import type { RunSelection } from '../generated/inputs.js';
import type { SelectedRun, SelectedRuns } from '../generated/types.js';

/** Selects runs. Without another condition, it needs `all: true`. */
export type RunFilter = Omit<RunSelection, 'max' | 'page_token'>;

export async function changeMatching(
  filter: RunFilter,
  change: (selection: RunSelection) => Promise<SelectedRuns>,
): Promise<SelectedRun[]> {
  for (const [name, value] of [filter.labels, filter.run_labels].flatMap((labels) => Object.entries(labels ?? {}))) {
    // JSON would leave the label out, and the filter would match more runs.
    if (value === undefined) throw new TypeError(`the filter's label "${name}" has no value`);
  }
  const runs: SelectedRun[] = [];
  for (let page = await change(filter); ; page = await change({ ...filter, page_token: page.next_page_token })) {
    runs.push(...page.runs);
    if (!page.next_page_token) return runs;
  }
}
