import { api, call, type ApiError, type RunPath, type Schemas } from '../../api/client';

/** A request for a retry, and what the node says that it would do. */
export type Planned = { body: Schemas['RetryRequest']; plan: Schemas['RetryPlan'] };

/** The names of the controls of a retry. */
export const CONTROLS = {
  from: 'Run again',
  keep: 'Keep result',
  latest: 'Use the latest version of the workflow',
  parts: 'Only the failed parts',
  undo: "Only undo the run's work",
};

/** Asks for the plan of a retry. With `mayForce`, a run that has a retry is planned all the same. */
export async function readPlan(
  path: RunPath,
  body: Schemas['RetryRequest'],
  { mayForce = false, signal }: { mayForce?: boolean; signal?: AbortSignal } = {},
): Promise<Planned> {
  try {
    const request = { params: { path }, body, signal };
    return { body, plan: await call(api.POST('/v1/namespaces/{ns}/runs/{id}/retry-plan', request)) };
  } catch (error) {
    // A retry without `force` takes the place of an earlier one that failed, so it is tried first.
    if (!mayForce || (error as ApiError).code !== 'already_retried') throw error;
    return readPlan(path, { ...body, force: true }, { signal });
  }
}

/** The node's advice names the fields of its request. This names the controls instead. */
export function withControlNames(advice: string, resendControl: string): string {
  return advice
    .replace(
      /name ("(?:[^"\\]|\\.)*"|them|it|the stale step) in `(from|keep)`/g,
      (_, steps: string, field: 'from' | 'keep') => `choose “${CONTROLS[field]}” for ${steps}`,
    )
    .replaceAll('or in `keep`', `or “${CONTROLS.keep}”`)
    .replaceAll('with `from` in its own version', 'in its own version')
    .replaceAll('retry from `undo`', `choose “${CONTROLS.undo}”`)
    .replaceAll('use force to repeat all', `clear “${CONTROLS.parts}” to repeat all`)
    .replaceAll('`latest`', `“${CONTROLS.latest}”`)
    .replace(/`resend`|`force`|force(?= to repeat the work)/g, `“${resendControl}”`);
}
