// Finds what is failing, late or stuck. Each search reads few pages, so that it is cheap in a large namespace.
import { api, call, collect, nodeTime, type Listed, type Schemas } from '../../api/client';
import { errorOf, isParked } from '../../format/runs';
import { FAILURE_STATES, LATE_AFTER_MS, LIVE_STATES, STUCK_AFTER } from '../../format/states';
import { readApprovals } from '../approvals/list';

/** How many problems of each kind are counted, and how many are shown with their cause. */
const COUNTED = 100;
export const SHOWN = 5;

export type Failing = Schemas['TaskView'] & { error?: string };
export type Stuck = Schemas['RunView'] & { why?: string };

/** Lists failing tasks, the latest failure first. */
export async function findFailing(ns: string): Promise<Listed<Failing>> {
  const query = { failing: true, include: 'summary' } as const;
  const { items, more }: Listed<Failing> = await collect(
    COUNTED,
    (page) => call(api.GET('/v1/namespaces/{ns}/tasks', { params: { path: { ns }, query: { ...query, ...page } } })),
    1,
  );
  if (more) items.push(...(await recentlyFailed(ns, items)));
  const lastEnd = (task: Failing): number => Date.parse(task.status?.last_finished_at ?? '') || 0;
  items.sort((a, b) => lastEnd(b) - lastEnd(a));
  await Promise.allSettled(
    items.slice(0, SHOWN).map(async (task) => {
      const run = await call(
        api.GET('/v1/namespaces/{ns}/runs/{id}', { params: { path: { ns, id: task.status?.last_run ?? '' } } }),
      );
      task.error = errorOf(run);
    }),
  );
  return { items, more };
}

/** Finds failing tasks through the index of runs, which reaches those that one page of tasks does not. */
async function recentlyFailed(ns: string, known: Failing[]): Promise<Failing[]> {
  const query = { state: FAILURE_STATES.join(), limit: COUNTED };
  const runs = await call(api.GET('/v1/namespaces/{ns}/runs', { params: { path: { ns }, query } }));
  const ids = new Set(runs.items.map((run) => run.task_id).filter((id) => !known.some((task) => task.id === id)));
  const read = (name: string): Promise<Failing> =>
    call(
      api.GET('/v1/namespaces/{ns}/tasks/{name}', { params: { path: { ns, name }, query: { include: 'summary' } } }),
    );
  const tasks = await Promise.allSettled([...ids].slice(0, SHOWN).map(read));
  return tasks.flatMap((task) =>
    task.status === 'fulfilled' && task.value.status?.consecutive_failures ? [task.value] : [],
  );
}

export function findLate(ns: string): Promise<Listed<Schemas['TaskView']>> {
  const query = { state: 'active', due_before: new Date(nodeTime() - LATE_AFTER_MS).toISOString() } as const;
  return collect(
    COUNTED,
    (page) => call(api.GET('/v1/namespaces/{ns}/tasks', { params: { path: { ns }, query: { ...query, ...page } } })),
    1,
  );
}

/** Lists stuck runs, oldest first. A run that waits for a person is not stuck, nor is a parked function. */
export async function findStuck(ns: string): Promise<Listed<Stuck>> {
  const query = { state: LIVE_STATES.join(), until: STUCK_AFTER, delayed: false };
  const stuck: Listed<Stuck> = await collect(
    COUNTED,
    (page) => call(api.GET('/v1/namespaces/{ns}/runs', { params: { path: { ns }, query: { ...query, ...page } } })),
    1,
  );
  stuck.items = stuck.items.filter((run) => !isParked(run));
  if (stuck.items.some(({ steps }) => steps)) {
    const approvals = await readApprovals(ns, COUNTED).catch(() => undefined);
    const asking = approvals?.items.flatMap((approval) => [approval, ...(approval.parents ?? [])]);
    stuck.items = stuck.items.filter(({ id }) => !asking?.some(({ run }) => run === id));
  }
  await Promise.allSettled(
    stuck.items
      .reverse()
      .slice(0, SHOWN)
      .map(async (run) => {
        run.why = (
          await call(api.GET('/v1/namespaces/{ns}/runs/{id}/why', { params: { path: { ns, id: run.id } } }))
        ).detail;
      }),
  );
  return stuck;
}
